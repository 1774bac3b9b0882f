// The programs and machines that are admitted by a token or a key.

import { get, post, remove } from "./api.js";
import { decode, escapedText, unescaped } from "./bytes.js";
import { isCaller, ownAccessWarning } from "./caller.js";
import { rotate, showToken } from "./client-token.js";
import { ask, confirm, inform } from "./dialogs.js";
import { h } from "./dom.js";
import { polled } from "./poll.js";
import {
  badge, card, checkbox, choice, copyable, field, heading, muted, nameCode, primaryButton, row, rowButton, table, toast, validity,
} from "./widgets.js";
import { outcomeOfAdministration, writeInSession } from "./writes.js";

export function clientsPage({ signal }) {
  const { view, refresh } = polled(signal, async () => {
    const { clients, configured } = await get("/clients");
    const rows = [
      ...clients.map((it) => [...cells(it), buttons(it, signal, refresh)]),
      ...configured.map((it) => [...cells(it), muted("in the node's settings")]),
    ];
    return card(table(["Client", "Permissions", "Credential", ""], rows, "There are no clients."));
  });
  const about = "Give each program or machine its own credentials and permissions.";
  return [heading("Clients", about, primaryButton("New client", () => create(refresh))), view];
}

const buttons = ({ name, rights, public_key, ticket_expires_at_ms }, signal, refresh) => [
  rowButton("Change", `the permissions of ${name}`, () => change(name, rights, refresh)),
  !public_key && !ticket_expires_at_ms && rowButton("Rotate", `the token of ${name}`, () => rotate(name, signal)),
  rowButton("Revoke", name, () => revoke(name, refresh), "danger"),
];

/** Lists a client's permissions. Each has its `text`, and the `list` in which the API has it as `item`. */
function itemsOf({ roles, prefixes, read_prefixes = [], ranges }) {
  const ofPrefix = (prefix) => (prefix ? `prefix ${escapedText(prefix)}` : "all keys");
  return [
    ...roles.map((item) => ({ list: "roles", item, text: `role ${escapedText(item)}` })),
    ...prefixes.map((item) => ({ list: "prefixes", item, text: ofPrefix(item) })),
    ...read_prefixes.map((item) => ({ list: "read_prefixes", item, text: `${ofPrefix(item)} (read)` })),
    ...ranges.map((item) => ({ list: "ranges", item, text: `from ${escapedText(item[0])} until ${escapedText(item[1])}` })),
  ];
}

function cells(client) {
  const chips = itemsOf(client.rights).map(({ text }) => h("span", { class: "chip" }, text));
  const rights = row(chips.length ? chips : muted("no keys"), client.rights.read_only && badge("read-only"));
  return [h("strong", {}, escapedText(client.name)), rights, credential(client)];
}

/** Returns the permissions that were typed into the fields `prefix`, `readPrefix` and `role`. */
function typedRights({ prefix, readPrefix, role }) {
  function prefixes(typed) {
    const text = decode(unescaped(typed));
    if (text === null) throw new Error("A client's prefix must be UTF-8. Use a role to grant access to a binary prefix.");
    return text ? [text] : [];
  }
  return { prefixes: prefixes(prefix), read_prefixes: prefixes(readPrefix), roles: role ? [role] : [] };
}

function credential({ public_key, ticket_expires_at_ms: expiry }) {
  if (public_key) return ["key ", h("code", { title: public_key }, `${public_key.slice(0, 16)}…`)];
  return expiry ? ["unused ticket ", validity(expiry)] : "token";
}

/** Checks the name first, so that a refusal of the name can only be the echo of this request, or of a simultaneous one. */
async function add(client) {
  const isTaken = (await get("/clients")).clients.some(({ name }) => name === client.name);
  if (isTaken) throw new Error("A client with this name already exists. Choose another name, or revoke that client first.");
  return outcomeOfAdministration(post("/clients", client), /already exists/).catch((error) => {
    if (error.isUnknown) error.action += ". If the client is listed, its secret was lost: revoke it, and create it again";
    throw error;
  });
}

function create(refresh) {
  const fields = [
    field("Name", "name"),
    choice("Credential", "by", [["ticket", "a ticket for aspen connect"], ["token", "a token"]]),
    field("Prefix", "prefix", { required: false, hint: "A client with neither a prefix nor a role can access all keys." }),
    field("Keys to read", "readPrefix", { required: false, hint: "Under this prefix, the client can only read and watch." }),
    field("Role", "role", { required: false, hint: "The role root can administer the cluster." }),
    checkbox("Read-only", { name: "readOnly" }),
  ];
  ask("New client", fields, "Create", async ({ name, by, readOnly, ...typed }) => {
    const rights = { ...typedRights(typed), read_only: Boolean(readOnly) };
    const { token, ticket } = await add({ name, rights, token: by === "token" });
    const title = `Client ${name} was created`;
    const advice = "Run this on the client's machine within an hour. It is a secret, and is shown only once.";
    if (token) showToken(title, token);
    else inform(title, h("p", {}, advice), copyable(`aspen connect ${ticket}`));
    refresh();
  });
}

/** Sends only the differences, so that the dialog does not take back what another administrator has changed meanwhile. */
function change(name, rights, refresh) {
  const items = itemsOf(rights);
  const fields = [
    h("p", {}, nameCode(name), " keeps its token or key. Untick a permission to remove it."),
    ...items.map(({ text }, index) => checkbox(text, { name: `keep${index}`, checked: true })),
    field("Add a prefix", "prefix", { required: false }),
    field("Add keys to read", "readPrefix", { required: false, hint: "Under this prefix, the client can only read and watch." }),
    field("Add a role", "role", { required: false }),
    checkbox("Read-only", { name: "readOnly", checked: rights.read_only }),
    isCaller("client", name) && h("p", {}, "You are signed in as this client, so the change applies to you too."),
  ];
  ask("Change permissions", fields, "Save", async (typed, progress) => {
    const readOnly = Boolean(typed.readOnly);
    const remove = { read_only: rights.read_only && !readOnly };
    for (const { list, item } of items.filter((_, index) => !typed[`keep${index}`])) (remove[list] ??= []).push(item);
    const add = { ...typedRights(typed), read_only: readOnly && !rights.read_only };
    await writeInSession(`/clients/${encodeURIComponent(name)}/rights`, { remove, add }, progress);
    toast("Permissions changed");
    await refresh();
  });
}

function revoke(name, refresh) {
  confirm("Revoke this client?", [nameCode(name), " loses its access, and its connections are closed."], "Revoke", async () => {
    await outcomeOfAdministration(remove(`/clients/${encodeURIComponent(name)}`), /does not exist/);
    toast("Client revoked");
    await refresh();
  }, isCaller("client", name) && ownAccessWarning());
}
