// The charts of the last hour, with one curve for each node.

import { line, roundUp, text } from "./charts.js";
import { count, duration, empty, html, svg } from "./dom.js";

/** @import { History } from "./types" */
/** @typedef {[column: string, title: string, unit: number, label: (value: number) => string]} Measure */

/** A curve is interrupted where points are more seconds apart. */
const GAP = 25;
/** The axis covers the first of these minutes that holds all points. */
const SPANS = [2, 10, 30, 60];
const STYLES = 7;

/** @type {(share: number) => string} */
const percent = (share) => `${count(100 * share)} %`;

/** @type {Measure[]} */
const MEASURES = [
  ["writes", "Writes per second", 1, count],
  ["p50", "Commit latency, p50", 1e-6, duration],
  ["p99", "Commit latency, p99", 1e-6, duration],
  ["p999", "Commit latency, p99.9", 1e-6, duration],
  ["reads", "Reads per second", 1, count],
  ["cpu", "CPU, of one core", 0.01, percent],
  ["memory", "Memory", 2 ** 20, (bytes) => `${count(bytes / 2 ** 20)} MiB`],
  ["disk", "Disk in use", 0.01, percent],
];

/** @type {(history: History, minutes: number, measure: Measure) => Element} */
function chart({ columns, nodes }, minutes, [column, title, unit, label]) {
  const [left, right, top, bottom, at] = [62, 316, 8, 108, columns.indexOf(column)];
  const step = unit * roundUp(Math.max(...nodes.map(({ points }) => Math.max(0, ...points.map((point) => point[at] ?? 0)))) / unit / 2);
  const x = (/** @type {number} */ age) => right - (age / 60 / minutes) * (right - left);
  const y = (/** @type {number} */ value) => bottom - (value / (2 * step)) * (bottom - top);
  const grid = [0, step, 2 * step].flatMap((value) => [line("grid", left, y(value), right, y(value)), text(left - 6, y(value) + 4, "end", value ? label(value) : "0")]);
  const ticks = [minutes, minutes / 2, 0].map((ago) => text(x(60 * ago), bottom + 16, "middle", ago ? `−${ago} min` : "now"));
  const curves = nodes.flatMap(({ id, points }, index) => {
    const known = points.filter((point) => point[at] !== null).map((point) => ({ age: point[0] ?? 0, value: point[at] ?? 0 }));
    const d = known.map(({ age, value }, n) => `${(known[n - 1]?.age ?? Infinity) - age > GAP ? "M" : "L"}${x(age).toFixed(1)} ${y(value).toFixed(1)}h0`).join("");
    return d ? [svg("path", { class: `curve series-${index % STYLES}`, d }, svg("title", {}, `${title} of node ${id}: ${label(known.at(-1)?.value ?? 0)}`))] : [];
  });
  return html("div", {}, html("small", {}, title), svg("svg", { viewBox: "0 0 330 128", role: "img", "aria-label": title }, ...grid, ...ticks, ...curves));
}

/** @type {(history: History | null) => Element[]} */
export function lastHour(history) {
  if (!history?.nodes.length) return [empty("This node has recorded nothing yet.")];
  const minutes = SPANS.find((span) => history.nodes.every(({ points }) => (points[0]?.[0] ?? 0) <= 60 * span)) ?? 60;
  const swatch = (/** @type {number} */ index) => svg("svg", { viewBox: "0 0 24 14", "aria-hidden": "true" }, line(`curve series-${index % STYLES}`, 2, 7, 22, 7));
  const keys = history.nodes.map(({ id }, index) => html("span", { class: "key" }, swatch(index), `node ${id}`));
  return [...MEASURES.map((measure) => chart(history, minutes, measure)), html("div", { class: "keys full" }, ...keys)];
}
