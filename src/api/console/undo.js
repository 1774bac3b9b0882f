// The dialogs that offer an `aspen undo` command. The console does not undo by itself, because the command knows the rules for
// leases and for later writes.

import { expected, proxy } from "./api.js";
import { decode, escaped } from "./bytes.js";
import { canBePasted, flag, pinnedCommand } from "./commands.js";
import { inform } from "./dialogs.js";
import { h, update } from "./dom.js";
import { authorName, plural, revisionRange } from "./format.js";
import { readPeriod } from "./history.js";
import { differenceView } from "./key-compare.js";
import { readKey } from "./store.js";
import { undoEffect } from "./undo-effect.js";
import { button, choice, code, copyable, empty, muted, notice, origin, problem, prose, row } from "./widgets.js";

/** The kinds of authors that `--by` can select. An expiry is not among them, because the command leaves keys with a lease alone. */
const KINDS = ["client", "user", "certificate", "node_token", "program", "anonymous", "restore"];

/** The latest deletions of an author that can be chosen by themselves. */
const DELETIONS_MAX_COUNT = 20;

export const canBeSelected = (author) => KINDS.includes(author?.kind);

/** A kind without names needs its colon only if a client or a user is named like it. */
function selector({ kind, name = "" }, authors) {
  const word = kind.replaceAll("_", "-");
  return name || authors.some((other) => other?.name === word) ? `${word}:${name}` : word;
}

const noCommand = (reason) => notice("warn", "There is no command to copy,", prose(reason));

/** `flags` are pairs of a name and a value, which is null for bytes that are not UTF-8. */
function commands(revisions, flags) {
  if (!flags.every(([, value]) => canBePasted(value))) {
    return noCommand("because the key or the name has characters that cannot be pasted into a shell. See `aspen undo --help`.");
  }
  const words = ["undo", revisions, ...flags.map(([name, value]) => flag(name, value))];
  // The command would take a * for a mistaken wildcard.
  if (flags.some(([name, value]) => name === "--prefix" && value.includes("*"))) words.push("--literal");
  const command = pinnedCommand(words.join(" "));
  const remarks = [
    expected.clusterId && "Any other cluster refuses this command.",
    "Keys that have or had a lease are left alone. If a key was written since, nothing is changed, unless you add `--skip-changed`.",
    !proxy.command && "If `aspen` needs credentials, add them, such as `--token-file FILE`.",
  ];
  return h("div", { class: "commands stack" },
    h("p", {}, "Preview the undo:"), copyable(`${command} --dry-run --diff`),
    h("p", {}, "Then run it:"), copyable(command),
    h("p", { class: "muted small" }, prose(remarks.filter(Boolean).join(" "))));
}

/** Says what the undo of the `undone` changes does, once that is known. `all` has the changes of every author. */
function effectView(undone, all = undone) {
  const view = h("div", { class: "effect stack" }, muted("Checking what the undo would delete…"));
  undoEffect(undone, all).then((effect) => update(view, effect));
  return view;
}

const prefixFlags = (prefix) => (prefix ? [["--prefix", decode(prefix)]] : []);
const ofPrefix = (prefix) => prefix !== "" && [" to keys with the prefix ", code(escaped(prefix))];
const rangeOf = (changes) => revisionRange(changes[0].revision, changes.at(-1).revision);

/** Announces the refusal of a prefix that ends within a name. `longer_names` in src/backup/selection.rs has the rule. */
function longerNamesNotice(changes, prefix) {
  const endsInName = /[^!-/:-@[-`{-~]$/.test(prefix);
  const longer = endsInName && changes.find(({ key }) => key !== prefix && key[prefix.length] !== "/");
  return longer && notice("warn", "The prefix also matches longer names,", "such as ", code(escaped(longer.key)),
    prose(". The command stops at them, unless you add `--include-longer-names`."));
}

/** Groups the changes of consecutive revisions that only delete, the newest group first. */
function deletions(changes) {
  const groups = [[]];
  for (const revision of Map.groupBy(changes, (change) => change.revision).values()) {
    if (revision.every(({ type }) => type === "delete")) groups.at(-1).push(revision);
    else groups.push([]);
  }
  return groups.map((group) => group.flat()).filter(({ length }) => length > 0 && length < changes.length).reverse();
}

/** `all` has the changes of the period, and `authors` are all who have made them. */
export function showUndoByAuthor({ author, changes, prefix }, all, authors) {
  const flags = [["--by", selector(author, authors)], ...prefixFlags(prefix)];
  const parts = [changes, ...deletions(changes).slice(0, DELETIONS_MAX_COUNT)];
  const label = (part) => `${part === changes ? "All changes" : `Only ${plural(part.length, "deletion")}`}, rev. ${rangeOf(part)}`;
  const [chosen, view] = [choice("Take back", "part", parts.map((part, index) => [index, label(part)])), h("div", { class: "stack" })];
  function draw() {
    const part = parts[chosen.control.value];
    view.replaceChildren(
      h("p", {}, `This takes back ${plural(part.length, "change")} by `, h("strong", {}, authorName(author)), ofPrefix(prefix),
        ". The writes of all others stay. If a program made them, stop it first."),
      effectView(part, all), h("div", {}, longerNamesNotice(part, prefix)), commands(rangeOf(part), flags));
  }
  chosen.onchange = draw;
  draw();
  inform("Undo these changes", parts.length > 1 && chosen, view);
}

/** A person who may not read all keys gets the undo of the revision's keys with the page's prefix. */
async function undoOfRevision(revision, pagePrefix) {
  const read = async (prefix) =>
    ({ prefix, ...(await readPeriod({ prefix }, { from: revision, to: revision }, new AbortController().signal, () => {})) });
  const { prefix, changes, partial } = await read("").catch((error) => (error.status === 403 ? read(pagePrefix) : Promise.reject(error)));
  const amount = partial.length ? `at least ${plural(partial.length, "change")}` : plural(changes.length, "change");
  return [
    h("p", {}, `This takes back ${amount}`, ofPrefix(prefix), `, which is all that revision ${revision} did to ${prefix ? "those" : "any"} keys.`),
    changes.length ? effectView(changes) : notice("warn", "It is unknown which keys the undo would delete,", "so preview it."),
    h("div", {}, longerNamesNotice(changes, prefix)),
    commands(`${revision}`, prefixFlags(prefix)),
  ];
}

async function showUndoOfRevision(revision, prefix) {
  const view = h("div", { class: "commands stack" }, empty("Loading…"));
  inform(`Undo revision ${revision}`, view);
  view.replaceChildren(...(await undoOfRevision(revision, prefix).catch((error) => [problem(error)])));
}

/** Shows what one change did to its key, and how to take back that change or its whole revision. */
export async function showChange(change, prefix) {
  const { key, revision, author, isOldest } = change;
  const show = (...content) => inform(`Revision ${revision}`, h("div", {}, h("div", {}, code(escaped(key))), origin(change)), ...content);
  if (isOldest) return show(noCommand("because the value before this change was compacted."));
  const difference = h("div", { class: "compare" }, empty("Loading…"));
  const whole = row(button("Undo the whole revision…", () => showUndoOfRevision(revision, prefix)));
  show(difference, author?.kind === "expiry"
    ? noCommand("because `aspen undo` leaves a key alone whose lease has ended. See `--grant-leases` in its help.")
    : [effectView([change]), commands(`${revision}`, [["--key", decode(key)]]), whole]);
  const values = Promise.all([revision - 1, revision].map(async (at) => (await readKey(key, at)).kvs[0]?.value));
  difference.replaceChildren(await values.then(([before, after]) => differenceView(before, after), problem));
}
