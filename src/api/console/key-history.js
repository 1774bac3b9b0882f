// The versions of a key, newest first. A version is found by reading just before the revision of its successor.

import { preview } from "./bytes.js";
import { h, update } from "./dom.js";
import { count } from "./format.js";
import { readKey } from "./store.js";
import { badge, button, cardTitle, code, muted, problem, rowButton } from "./widgets.js";

/** Versions that are loaded at a time. Each takes a request. */
const STEP_COUNT = 10;

/** `onLoad` gets the value of a version that the person wants in the editor. */
export function keyHistory(onLoad) {
  const view = h("div", { class: "history" });
  let versions = [];
  let wanted = STEP_COUNT;
  let failure = null;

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
    if (kv.mod_revision === newest?.mod_revision) return;
    const isSuccessor = kv.create_revision === newest?.create_revision && kv.version === newest.version + 1;
    versions = isSuccessor ? [kv, ...versions].slice(0, wanted) : [kv];
    if (versions.length === wanted) failure = null;
    draw();
    if (!isSuccessor) loadOlder();
  }

  function showMore() {
    wanted = versions.length + STEP_COUNT;
    loadOlder();
  }

  function draw() {
    const entry = ({ version, mod_revision, value }) => h("li", {},
      badge(`v${version}`), h("div", {}, code(preview(value))), h("small", {}, muted(`rev. ${count(mod_revision)}`)),
      rowButton("Load", `version ${version}`, () => onLoad(value)));
    const isCompacted = failure?.code === "compacted";
    update(view, cardTitle("History"), h("ul", { class: "events" }, versions.map(entry)),
      failure && !isCompacted && problem(failure),
      versions.at(-1).version > 1 &&
        h("footer", {}, isCompacted ? muted("Older versions were compacted.") : button("Show older versions", showMore)));
  }
  return { view, add };
}
