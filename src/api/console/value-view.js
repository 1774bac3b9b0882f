// Shows a value for reading, one page at a time, because a browser needs seconds to lay out a megabyte of text.
// The pages of a value are an object with their `total` number, and `draw`, which makes the element for an index.

import { decode, toHex, toText } from "./bytes.js";
import { h, update } from "./dom.js";
import { count } from "./format.js";
import { formatJson } from "./json.js";
import { pager } from "./widgets.js";

export const PAGE_BYTES = 32 * 1024;
const ROW_BYTES = 16;

/** Each row has an offset, the bytes in hexadecimal, and the same bytes as ASCII. */
export function hexPages(bytes) {
  function draw(index) {
    const rows = [];
    for (let at = index * PAGE_BYTES; at < Math.min(bytes.length, (index + 1) * PAGE_BYTES); at += ROW_BYTES) {
      const part = bytes.slice(at, at + ROW_BYTES);
      const digits = toHex(part).padEnd(3 * ROW_BYTES - 1).replace(/(..) (..) (..) (..)/g, "$1$2$3$4");
      rows.push(`${at.toString(16).padStart(6, "0")}  ${digits}  ${part.replace(/[^ -~]/g, ".")}`);
    }
    return h("pre", { class: "hex", tabindex: 0 }, rows.join("\n"));
  }
  return { total: Math.ceil(bytes.length / PAGE_BYTES), draw };
}

/** Chooses between formatted JSON, text and hexadecimal. */
export function valuePages(bytes) {
  if (toText(bytes) === null) return hexPages(bytes);
  // A page includes the rest of its last character.
  const pages = formatJson(bytes).match(new RegExp(`[^]{1,${PAGE_BYTES}}[\x80-\xbf]*`, "g")) ?? [""];
  return { total: pages.length, draw: (index) => h("pre", { tabindex: 0 }, decode(pages[index])) };
}

/** `show` keeps the page number and the scroll position, so that a value can be read while it changes. */
export function pagedView() {
  const view = h("div", { class: "paged" });
  let index = 0;
  function show(pages) {
    const turn = (step) => () => {
      index += step;
      show(pages);
      view.firstChild.scrollTop = 0;
    };
    if (index >= pages.total) index = 0;
    const label = `Page ${count(index + 1)} of ${count(pages.total)}`;
    update(view, pages.draw(index), pages.total > 1 && pager(label, index > 0 && turn(-1), index + 1 < pages.total && turn(1)));
  }
  return { view, show };
}
