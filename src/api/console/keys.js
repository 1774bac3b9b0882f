// The page of keys: a prefix, the list of its keys, and either their latest changes or the selected key.

import { escaped, prefixEnd, unescaped } from "./bytes.js";
import { ask } from "./dialogs.js";
import { h, update } from "./dom.js";
import { keyDetail } from "./key-detail.js";
import { KeyList } from "./key-list.js";
import { putIfUnchanged, readablePrefixes, readPrefix } from "./store.js";
import { valueEditor } from "./value-editor.js";
import { address, code, field, heading, primaryButton, searchBox } from "./widgets.js";

/** Pause in typing after which the prefix is looked up. */
const TYPING_PAUSE_MS = 200;

/** Bounds the search for prefixes to suggest. Each read skips the rest of the last prefix that it found. */
const SUGGESTIONS_MAX_COUNT = 16;
const SUGGESTION_READ_MAX_KEYS = 100;

export function keysPage({ signal, parameters }) {
  let [prefix, key] = ["prefix", "key"].map((name) => unescaped(parameters.get(name) ?? ""));
  let typing, selection, detail;
  // Without an answer, the list tries the prefix and shows what is wrong.
  const permitted = readablePrefixes().catch(() => [""]);
  const [suggestions, side] = [h("div", { class: "row" }), h("div", { class: "side" })];
  const list = new KeyList(signal, select);
  const remember = () => history.replaceState(null, "", address("keys", { prefix: escaped(prefix), key: escaped(key) }));

  function showSide() {
    selection?.abort();
    selection = new AbortController();
    detail = key ? keyDetail(key, AbortSignal.any([signal, selection.signal]), () => select("")) : null;
    side.replaceChildren(detail?.view ?? list.feed);
    list.mark(key);
  }

  function select(selected) {
    if (detail) detail.confirmDiscard(() => showKey(selected));
    else showKey(selected);
  }

  function showKey(selected) {
    const previous = list.view.querySelector("[aria-current]");
    key = selected;
    remember();
    showSide();
    (key ? side.firstChild : previous)?.focus();
  }

  async function showPrefix() {
    const searched = prefix;
    list.open(prefix);
    // The list shows the error if the prefix cannot be read.
    const longer = await longerPrefixes(prefix).catch(() => []);
    const roots = await permitted;
    if (searched !== prefix) return;
    const link = (to, label) => h("a", { class: "chip", href: address("keys", { prefix: escaped(to) }) }, label);
    const parent = prefix.replace(/[^/]*\/?$/, "");
    const up = prefix !== "" && roots.some((root) => parent.startsWith(root)) && link(parent, "↑ Up");
    const others = roots.filter((root) => !prefix.startsWith(root)).slice(0, SUGGESTIONS_MAX_COUNT);
    update(suggestions, up, [...longer, ...others].map((to) => link(to, code(escaped(to)))));
  }

  /** Opens the prefix of the address. Without one, it opens all keys, or a prefix that the person may read. */
  async function showFirstPrefix() {
    if (prefix === "") {
      const roots = await permitted;
      if (signal.aborted || typing) return;
      prefix = roots.find((root) => key.startsWith(root)) ?? roots[0] ?? "";
      search.value = escaped(prefix);
    }
    showPrefix();
  }

  const search = searchBox("Prefix", escaped(prefix), (text) => {
    clearTimeout(typing);
    typing = setTimeout(() => {
      prefix = unescaped(text);
      remember();
      showPrefix();
    }, TYPING_PAUSE_MS);
  });
  signal.addEventListener("abort", () => clearTimeout(typing));
  showFirstPrefix();
  showSide();
  return [
    heading("Keys", "Browse by prefix. Changes appear as they happen.", primaryButton("New key", () => create(prefix, select))),
    h("div", { class: "row" }, search, suggestions),
    h("div", { class: "browser" }, list.view, side),
  ];
}

/** Finds the prefixes that continue `prefix` up to the next slash. */
async function longerPrefixes(prefix) {
  const found = new Set();
  const folder = ({ key }) => key.slice(0, key.indexOf("/", prefix.length) + 1);
  let start = prefix;
  for (let reads = 0; reads < SUGGESTIONS_MAX_COUNT && found.size < SUGGESTIONS_MAX_COUNT; reads++) {
    const { kvs, more } = await readPrefix(prefix, { start, limit: SUGGESTION_READ_MAX_KEYS, keys_only: true });
    const folders = kvs.map(folder).filter(Boolean);
    folders.forEach((name) => found.add(name));
    if (!more || !folders.length) break;
    start = prefixEnd(folder(kvs.at(-1))) ?? `${kvs.at(-1).key}\0`;
  }
  return [...found].slice(0, SUGGESTIONS_MAX_COUNT);
}

function create(prefix, onCreated) {
  const editor = valueEditor();
  const name = field("Key", "name", { value: escaped(prefix), hint: "Write \\xNN for any byte, and \\\\ for a backslash." });
  ask("New key", [name, editor.view], "Create", async (fields) => {
    const key = unescaped(fields.name);
    const isCreated = await putIfUnchanged(key, undefined, editor.get());
    if (!isCreated) throw new Error("This key already exists. Choose another name, or open the key to edit it.");
    onCreated(key);
  });
  name.control.selectionStart = name.control.value.length;
}
