// Users and roles as etcd has them, and the switch for authentication.

import { get, mapLimited, post } from "./api.js";
import { ask, confirm } from "./dialogs.js";
import { h } from "./dom.js";
import { polled } from "./poll.js";
import { nameCell, removable, rolesCard } from "./roles.js";
import { badge, button, card, cardTitle, choice, code, field, heading, muted, row, rowButton, table, toast } from "./widgets.js";

const auth = (method, body) => post(`/v3/auth/${method}`, body);

export function usersPage({ signal }) {
  async function change(method, body) {
    await auth(method, body);
    toast("Saved");
    await refresh();
  }
  const { view, refresh } = polled(signal, async () => {
    const { enabled } = await auth("status");
    const [{ users = [] }, { roles = [] }] = await Promise.all([auth("user/list"), auth("role/list")]);
    const withRoles = await mapLimited(users, async (name) => ({ name, ...(await auth("user/get", { name })) }));
    const withPermissions = await mapLimited(roles, async (role) => ({ role, ...(await auth("role/get", { role })) }));
    const declared = await get("/declared-users");
    return [
      switchCard(enabled, declared, change),
      usersCard(withRoles, roles, declared.users, change),
      rolesCard(withPermissions, declared.roles, change),
      declared.users.length + declared.roles.length > 0 &&
        muted("What is marked as declared comes from this node's settings. Change it in the settings of every member."),
    ];
  });
  return [heading("Users and roles", "Users sign in with a password. Their roles determine which keys they can access."), view];
}

function switchCard(isEnabled, { auth_enabled: isDeclared, needs_token: needsToken }, change) {
  const [verb, method, consequence] = isEnabled
    ? ["Turn off", "disable", "Users can no longer sign in, and nodes without a token let every local program access all keys."]
    : ["Turn on", "enable", "Users can sign in, and requests without a password or a token are refused."];
  const toggle = button(verb, () => confirm(`${verb} authentication?`, consequence, verb, () => change(method)));
  return card(
    cardTitle(["Password authentication ", isEnabled ? badge("on", "good") : badge("off"), " ", isDeclared && badge("declared")], toggle),
    !isEnabled && h("p", { class: "padded muted" },
      needsToken && [badge("Tokens required", "good"), " This node's client port admits no one without a token. "],
      "To let users sign in with a password, create a user named root with the role root, and then turn this on."),
  );
}

const passwordField = () => field("Password", "password", { type: "password", autocomplete: "new-password" });

function usersCard(users, allRoles, declared, change) {
  const add = () => ask("New user", [field("Name", "name"), passwordField()], "Create", (user) => change("user/add", user));
  const rows = users.map((user) => userRow(user, allRoles, declared, change));
  return card(cardTitle("Users", button("New user", add)), table(["User", "Roles", ""], rows, "There are no users."));
}

function userRow({ name, roles = [] }, allRoles, declared, change) {
  // The role root can be granted without being created.
  const offered = [...new Set([...allRoles, "root"])].filter((role) => !roles.includes(role)).map((role) => [role, role]);
  const grant = () => ask(`Grant a role to ${name}`, choice("Role", "role", offered), "Grant",
    ({ role }) => change("user/grant", { user: name, role }));
  const revoke = (role) => confirm("Revoke this role?", [code(name), " loses the permissions of ", code(role), "."], "Revoke",
    () => change("user/revoke", { name, role }));
  const setPassword = () => ask(`New password for ${name}`, [passwordField(), muted("The user is signed out everywhere.")],
    "Change", ({ password }) => change("user/changepw", { name, password }));
  const drop = () => confirm("Delete this user?", [code(name), " can no longer sign in."], "Delete",
    () => change("user/delete", { name }));
  return [
    nameCell(name, declared),
    roles.length ? row(roles.map((role) => removable(role, `Revoke ${role} from ${name}`, () => revoke(role)))) : muted("none"),
    [
      offered.length > 0 && rowButton("Grant role", `to ${name}`, grant),
      rowButton("Change password", `of ${name}`, setPassword),
      rowButton("Delete", `user ${name}`, drop, "danger"),
    ],
  ];
}
