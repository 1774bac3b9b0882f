// A plot over time. The pointer and the arrow keys pick the sample whose values it shows.

import { h, svg, update } from "./dom.js";
import { duration, rounded, time } from "./format.js";
import { muted } from "./widgets.js";

/** The time axis of a node that has just started. */
const SPAN_MIN_MS = 30_000;

/** The next round number at or above a value. */
function ceiling(value) {
  const magnitude = 10 ** Math.floor(Math.log10(value));
  return magnitude * [1, 2, 4, 6, 8, 10].find((factor) => factor * magnitude >= value);
}

/** A line with a gap for each null. A point between two gaps shows as a dot. */
const linePath = (points) =>
  points.map((point, index) => (point ? `${points[index - 1] ? "L" : "M"}${point}h0` : "")).join("");

/** `series` maps the plotted fields of a sample to their labels. */
export function plot(title, unit, series) {
  const fields = Object.keys(series);
  let samples = [];
  let pickedAt = null;
  const span = () => Math.max(SPAN_MIN_MS, samples.length && samples.at(-1).at_ms - samples[0].at_ms);
  const x = ({ at_ms }) => 100 - (100 * (samples.at(-1).at_ms - at_ms)) / span();

  function curve(field, index, top) {
    const line = linePath(samples.map((sample) => sample[field] !== null && [x(sample), 100 - (100 * sample[field]) / top]));
    return svg("g", { class: `series-${index}` },
      fields.length === 1 && line && svg("path", { class: "area", d: `${line}V100H${x(samples[0])}z` }),
      svg("path", { class: "line", d: line }));
  }

  function draw() {
    const picked = samples.find(({ at_ms }) => at_ms === pickedAt);
    const shown = picked ?? samples.at(-1) ?? {};
    const top = ceiling(Math.max(2, ...samples.flatMap((sample) => fields.map((field) => sample[field]))));
    const tick = (value) => h("span", {}, value.toLocaleString("en", { notation: "compact" }));
    update(view,
      h("figcaption", {}, h("h2", {}, title), picked && muted(time(picked.at_ms))),
      h("div", { class: "readout" }, fields.map((field, index) => h("span", {},
        series[field] && h("small", { class: `series-${index}` }, series[field], " "),
        h("strong", {}, rounded(shown[field] ?? "–")), " ", muted(unit)))),
      h("div", { class: "y-axis" }, [top, top / 2, 0].map(tick)),
      h("div", { class: "canvas" }, svg("svg", { viewBox: "0 0 100 100", preserveAspectRatio: "none" },
        svg("path", { class: "grid", d: "M0 0h100M0 50h100M0 100h100" }),
        fields.map((field, index) => curve(field, index, top)),
        picked && svg("path", { class: "cursor", d: `M${x(picked)} 0v100` }))),
      h("div", { class: "x-axis" }, h("span", {}, `${duration(span() / 1000)} ago`), h("span", {}, "now")));
  }

  function pick(sample) {
    pickedAt = sample?.at_ms;
    draw();
  }

  const view = h("figure", {
    class: "card plot", tabindex: 0, "aria-label": title,
    onpointerleave: () => pick(null),
    onblur: () => pick(null),
    onpointermove({ clientX }) {
      const { left, width } = view.querySelector("svg").getBoundingClientRect();
      pick(samples.find((sample) => x(sample) >= (100 * (clientX - left)) / width));
    },
    onkeydown({ key }) {
      if (key === "ArrowLeft") pick(samples.findLast(({ at_ms }) => at_ms < (pickedAt ?? Infinity)) ?? samples[0]);
      if (key === "ArrowRight") pick(samples.find(({ at_ms }) => at_ms > (pickedAt ?? Infinity)));
    },
  });
  draw();
  return {
    view,
    show(newest) {
      samples = newest;
      draw();
    },
  };
}
