// Adds up the activity of all members and plots it.

import { get, mapLimited } from "./api.js";
import { h, update } from "./dom.js";
import { listed } from "./format.js";
import { plot } from "./plot.js";

/** Two sampling intervals. If the latest samples of two nodes are further apart, their clocks differ. */
const SAMPLE_LAG_MAX_MS = 4_000;

export function activityPlots(signal) {
  const plots = [
    plot("Puts", "/s", { puts_per_s: "" }),
    plot("Gets", "/s", { gets_per_s: "" }),
    plot("Mean latency", "ms", { put_ms: "put", get_ms: "get" }),
    plot("Watchers", "", { watchers: "" }),
  ];
  const caption = h("p", { class: "muted small" });
  let isLoading = false;

  async function refresh(members) {
    if (isLoading || signal.aborted) return;
    isLoading = true;
    const load = ({ node_id, reachable }) => reachable && get(`/nodes/${node_id}/activity`).catch(() => null);
    const replies = await mapLimited(members, load);
    isLoading = false;
    const samples = combine(replies.map((reply) => reply?.samples).filter((ofNode) => ofNode?.length));
    plots.forEach(({ show }) => show(samples));
    const missing = members.filter((_, index) => !replies[index]).map(({ node_id }) => `node ${node_id}`);
    update(caption, missing.length > 0 && `The plots do not include ${listed(missing)}.`);
  }
  return { view: h("div", { class: "plots" }, plots.map(({ view }) => view), caption), refresh };
}

/** Shifts the samples of nodes with slow clocks, which would otherwise hold all plots in the past. */
function aligned(nodes) {
  const newest = Math.max(...nodes.map((samples) => samples.at(-1).at_ms));
  return nodes.map((samples) => {
    const lag = newest - samples.at(-1).at_ms;
    return lag > SAMPLE_LAG_MAX_MS ? samples.map((sample) => ({ ...sample, at_ms: sample.at_ms + lag })) : samples;
  });
}

/** Sums the samples of the nodes by their time. Latencies are weighted by the number of requests. */
export function combine(reported) {
  const nodes = aligned(reported);
  // A moment that some node has not sampled yet would look like a drop.
  const end = Math.min(...nodes.map((samples) => samples.at(-1).at_ms));
  const moments = Map.groupBy(nodes.flat().filter(({ at_ms }) => at_ms <= end), ({ at_ms }) => at_ms);
  return [...moments].sort(([left], [right]) => left - right).map(([at_ms, samples]) => {
    const sum = (term) => samples.reduce((total, sample) => total + term(sample), 0);
    const [puts_per_s, gets_per_s] = [sum((it) => it.puts_per_s), sum((it) => it.gets_per_s)];
    return {
      at_ms, puts_per_s, gets_per_s,
      put_ms: puts_per_s ? sum((it) => it.put_ms * it.puts_per_s) / puts_per_s : null,
      get_ms: gets_per_s ? sum((it) => it.get_ms * it.gets_per_s) / gets_per_s : null,
      watchers: sum((it) => it.watchers),
    };
  });
}
