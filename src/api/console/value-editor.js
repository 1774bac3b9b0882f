// Edits a value as text, or in hexadecimal if it is no text. Both keep every byte.

import { fromHex, fromText, toHex, toText } from "./bytes.js";
import { h, update } from "./dom.js";
import { VERBATIM, checkbox, labelled, problem } from "./widgets.js";

export function valueEditor() {
  const area = h("textarea", { rows: 2, ...VERBATIM, onkeydown, oninput: fit });
  const mode = checkbox("Hexadecimal", { onchange });
  const errors = h("div");
  let isHex = false;
  const get = () => (isHex ? fromHex(area.value) : fromText(area.value));

  function set(bytes) {
    const text = mode.control.checked ? null : toText(bytes);
    isHex = mode.control.checked = text === null;
    area.value = text ?? toHex(bytes);
    update(errors);
    area.style.height = "";
    fit();
  }

  /** Grows with the text, up to the limit of the style sheet. Shrinking during an edit would scroll the page. */
  function fit() {
    const hidden = area.scrollHeight - area.clientHeight;
    if (hidden > 0) area.style.height = `${area.offsetHeight + hidden}px`;
  }

  function onchange() {
    const wasHex = isHex;
    try {
      set(get());
      if (wasHex && isHex) throw new Error("This value is not plain text, so it can only be edited in hexadecimal.");
    } catch (error) {
      mode.control.checked = isHex;
      update(errors, problem(error));
    }
  }

  function onkeydown({ key, ctrlKey, metaKey }) {
    if (key === "Enter" && (ctrlKey || metaKey)) area.form.requestSubmit();
  }

  const holds = (bytes) => area.value === (isHex ? toHex(bytes) : toText(bytes));
  return { view: h("div", { class: "editor stack" }, labelled("Value", area), mode, errors), get, set, holds };
}
