// The warnings of GET /doctor, in the words of `aspen doctor`.

import { get } from "./api.js";
import { h, update } from "./dom.js";
import { sentence } from "./format.js";
import { notice, prose } from "./widgets.js";

/** Returns a `view` that is empty while there is no warning, and a function to `refresh` it. */
export function doctorNotice() {
  const view = h("div", { class: "doctor" });
  let isLoading = false;
  async function refresh() {
    if (isLoading) return;
    isLoading = true;
    const diagnosis = await get("/doctor").catch(() => null);
    isLoading = false;
    update(view, diagnosis && warnings(diagnosis));
  }
  return { view, refresh };
}

function warnings({ is_available, is_fault_tolerant, summary, findings }) {
  const urgent = findings.filter(({ severity }) => severity !== "note");
  if (is_fault_tolerant && !urgent.length) return null;
  const item = ({ message, action }) => h("li", {}, prose(sentence(message)), " ", prose(sentence(action)));
  return notice(is_available ? "warn" : "bad", sentence(summary), h("ul", {}, urgent.map(item)));
}
