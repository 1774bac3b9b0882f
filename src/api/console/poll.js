// Repeats requests while a page is open and its tab is visible.

import { h, update } from "./dom.js";
import { empty, problem } from "./widgets.js";

/** Nodes sample their activity at this interval. */
const POLL_INTERVAL_MS = 2_000;

/** Waits for `ms`, and then until the tab is visible. */
export async function pause(ms) {
  await new Promise((resolve) => setTimeout(resolve, ms));
  if (document.hidden) await new Promise((resolve) => addEventListener("visibilitychange", resolve, { once: true }));
}

/** Runs `work` until the signal aborts. Slow work gets longer pauses, to spare a busy node. */
export async function poll(signal, work) {
  while (!signal.aborted) {
    const began = performance.now();
    await work();
    await pause(POLL_INTERVAL_MS + performance.now() - began);
  }
}

/** Returns a `view` that keeps showing the result or the error of `render`, and a function to `refresh` it at once. */
export function polled(signal, render) {
  const view = h("div", { class: "stack" }, empty("Loading…"));
  let [begun, shown] = [0, 0];
  async function refresh() {
    const turn = ++begun;
    const content = await render().catch(problem);
    // A late answer must not replace a newer one.
    if (turn < shown) return;
    shown = turn;
    update(view, content);
  }
  poll(signal, refresh);
  return { view, refresh };
}
