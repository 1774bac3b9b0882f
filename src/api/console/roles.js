// The roles and their permissions, on the page of users.

import { escaped, prefixEnd, unescaped } from "./bytes.js";
import { ask, confirm } from "./dialogs.js";
import { h } from "./dom.js";
import { badge, button, card, cardTitle, choice, code, field, muted, row, rowButton, table } from "./widgets.js";

const ACCESS = { READ: "read", READWRITE: "read and write", WRITE: "write" };

/** As the end of one of etcd's ranges, this means "no end". It is also the lowest key. */
const UNBOUNDED = "\0";

export const removable = (text, label, onRemove) =>
  h("span", { class: "chip" }, text, button("×", onRemove, { class: "quiet danger", "aria-label": label, title: label }));

/** The name of a user or a role, with a badge if it is among the names that the node's settings declare. */
export const nameCell = (name, declared) => [h("strong", {}, name), declared.includes(name) && [" ", badge("declared")]];

function describe({ permType = "READ", key = "", range_end = "" }) {
  return `${ACCESS[permType]} ${describeRange(atob(key), atob(range_end))}`;
}

function describeRange(start, end) {
  if (!end) return `key ${escaped(start)}`;
  if (end === UNBOUNDED) return start <= UNBOUNDED ? "all keys" : `from ${escaped(start)}`;
  return end === prefixEnd(start) ? `prefix ${escaped(start)}` : `from ${escaped(start)} until ${escaped(end)}`;
}

/** `change` calls a method of etcd's Auth service and refreshes the page. */
export function rolesCard(roles, declared, change) {
  const add = () => ask("New role", field("Name", "name"), "Create", (role) => change("role/add", role));
  const rows = roles.map((role) => roleRow(role, declared, change));
  return card(cardTitle("Roles", button("New role", add)), table(["Role", "Permissions", ""], rows, "There are no roles."));
}

function roleRow({ role, perm = [] }, declared, change) {
  const chip = (permission) => {
    const [text, { key, range_end }] = [describe(permission), permission];
    return removable(text, `Revoke ${text} from ${role}`, () =>
      confirm("Revoke this permission?", [code(role), ` loses the permission to ${text}.`], "Revoke",
        () => change("role/revoke", { role, key, range_end })));
  };
  const drop = () => confirm("Delete this role?", ["Users and clients lose the permissions of ", code(role), "."], "Delete",
    () => change("role/delete", { role }));
  return [
    nameCell(role, declared),
    perm.length ? row(perm.map(chip)) : muted(role === "root" ? "everything" : "none"),
    [rowButton("Add permission", `to ${role}`, () => permit(role, change)), rowButton("Delete", `role ${role}`, drop, "danger")],
  ];
}

function permit(name, change) {
  const fields = [
    choice("Access", "permType", Object.entries(ACCESS)),
    choice("Scope", "scope", [["prefix", "all keys with a prefix"], ["key", "one key"]]),
    field("Prefix or key", "text", { required: false, hint: "An empty prefix means all keys." }),
  ];
  ask(`Add a permission to ${name}`, fields, "Add", ({ permType, scope, text }) => {
    const key = unescaped(text);
    if (scope === "key" && !key) throw new Error("Enter the key.");
    const end = scope === "key" ? "" : (prefixEnd(key) ?? UNBOUNDED);
    return change("role/grant", { name, perm: { permType, key: btoa(key || UNBOUNDED), range_end: btoa(end) } });
  });
}
