// The versions of a key, newest first. A version is found by reading just before the revision of its successor.

import { escaped, fromText, preview } from "./bytes.js";
import { h, update } from "./dom.js";
import { count, dateTime, size, words } from "./format.js";
import { compareVersions } from "./key-compare.js";
import { authorOf, readDeleted, readKey, timeOf } from "./store.js";
import { badge, button, cardTitle, code, muted, problem, rowButton } from "./widgets.js";

/** Versions that are loaded at a time. Each takes three requests. */
const STEP_COUNT = 10;

const AUTHORS = { anonymous: "an anonymous client", node_token: "the node's token", hidden: "someone else", restore: "a restore" };

/** A user's name can have any characters, so it is escaped like a key. */
const authorName = ({ kind, name }) => (name ? `${words(kind)} ${escaped(fromText(name))}` : (AUTHORS[kind] ?? words(kind)));

/** `onLoad` gets the value of a version that the person wants in the editor, and `onRestore` a version to put back. */
export function keyHistory(key, signal, { onLoad, onRestore }) {
  const view = h("div", { class: "history" });
  const findButton = () => button("Find the deleted value", findDeleted);
  let versions = [];
  let wanted = STEP_COUNT;
  let failure = null;
  // Undefined for an absent key.
  let current;
  // The time and the author of each version. One version is looked up at a time, however fast the key changes.
  const origins = new WeakMap();
  let isLookingUp = false;

  async function lookUpNextVersion() {
    const next = versions.find((kv) => !origins.has(kv));
    if (isLookingUp || !next || signal.aborted) return;
    isLookingUp = true;
    // A cluster below version 6 refuses the request for authors.
    const [ms, author] = await Promise.all([timeOf, authorOf].map((lookUp) => lookUp(next.mod_revision).catch(() => undefined)));
    origins.set(next, { ms, author });
    isLookingUp = false;
    draw();
  }

  async function loadOlder() {
    failure = null;
    try {
      while (versions.length < wanted && versions.at(-1).version > 1) {
        const oldest = versions.at(-1);
        const { kvs } = await readKey(oldest.key, oldest.mod_revision - 1);
        if (oldest !== versions.at(-1) || !kvs.length) break;
        versions.push(kvs[0]);
      }
    } catch (error) {
      failure = error;
    }
    draw();
  }

  function add(kv) {
    const [newest] = versions;
    if (kv.mod_revision === newest?.mod_revision) return draw();
    const isSuccessor = kv.create_revision === newest?.create_revision && kv.version === newest.version + 1;
    versions = isSuccessor ? [kv, ...versions].slice(0, wanted) : [kv];
    if (versions.length === wanted) failure = null;
    draw();
    if (!isSuccessor) loadOlder();
  }

  function setCurrent(kv) {
    current = kv;
    if (kv) add(kv);
    else if (versions.length) draw();
    else drawWithoutVersions(findButton());
  }

  // The search can read the whole history, so it runs only on request.
  async function findDeleted() {
    drawWithoutVersions(muted("Searching…"));
    const missing = muted("The history has no value of this key. A backup may have one.");
    try {
      const kv = await readDeleted(key, signal);
      if (kv && !versions.length) add(kv);
      else drawWithoutVersions(missing);
    } catch (error) {
      drawWithoutVersions(error.code === "compacted" ? missing : [problem(error), findButton()]);
    }
  }

  function drawWithoutVersions(content) {
    if (!versions.length) update(view, cardTitle("History"), h("footer", {}, content));
  }

  function showMore() {
    wanted = versions.length + STEP_COUNT;
    loadOlder();
  }

  function draw() {
    lookUpNextVersion();
    const entry = ({ version, mod_revision, value, lease }, { ms, author } = {}) => h("li", {},
      badge(`v${version}`),
      h("div", {}, code(preview(value)),
        h("small", {}, muted(ms && `${dateTime(ms)} · `, `${size(value.length)} · rev. ${count(mod_revision)}`,
          author && ` · by ${authorName(author)}`))),
      mod_revision !== current?.mod_revision &&
        rowButton("Restore", `version ${version}`, () => onRestore({ mod_revision, value, lease })),
      rowButton("Load", `version ${version}`, () => onLoad(value)));
    const isCompacted = failure?.code === "compacted";
    const compare = versions.length > 1 && button("Compare versions", () => compareVersions(versions), { class: "quiet" });
    update(view, cardTitle("History", compare), h("ul", { class: "events" }, versions.map((kv) => entry(kv, origins.get(kv)))),
      failure && !isCompacted && problem(failure),
      versions.at(-1).version > 1 &&
        h("footer", {}, isCompacted ? muted("Older versions were compacted.") : button("Show older versions", showMore)));
  }
  return { view, setCurrent };
}
