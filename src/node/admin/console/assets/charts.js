// The chart of throughput, and the histograms of the stages.

import { count, duration, html, svg } from "./dom.js";
import { quantile, sum } from "./model.js";

/** @import { Activity, Point } from "./types" */

export const HISTORY_MS = 60_000;
/** A curve is interrupted where samples are further apart. */
const GAP_MS = 6_000;

/** @type {(x: number, y: number, anchor: string, content: string, kind?: string) => Element} */
export const text = (x, y, anchor, content, kind = "") => svg("text", { class: kind, x, y, "text-anchor": anchor }, content);

/** @type {(kind: string, x1: number, y1: number, x2: number, y2: number) => Element} */
export const line = (kind, x1, y1, x2, y2) => svg("line", { class: kind, x1, y1, x2, y2 });

/** The smallest of 1, 2, 5, 10, 20... that is at least `value`. @type {(value: number) => number} */
export function roundUp(value) {
  const power = 10 ** Math.floor(Math.log10(Math.max(value, 1)));
  return power * ([1, 2, 5].find((factor) => value <= factor * power) ?? 10);
}

/** @type {(points: Point[], width: number) => Element[]} */
export function throughput(points, width) {
  const [left, right, top, bottom] = [56, width - 20, 8, 192];
  const now = points.at(-1)?.at ?? 0;
  const step = roundUp(Math.max(4, ...points.flatMap(({ writes, reads }) => [writes, reads])) / 4);
  const x = (/** @type {number} */ at) => Math.round(right - ((now - at) / HISTORY_MS) * (right - left));
  const y = (/** @type {number} */ rate) => Math.round(bottom - (rate / (4 * step)) * (bottom - top));
  const grid = [0, 1, 2, 3, 4].map((index) => index * step).flatMap((rate) => [line("grid", left, y(rate), right, y(rate)), text(left - 6, y(rate) + 4, "end", count(rate))]);
  const ticks = [60, 45, 30, 15, 0].map((ago) => text(x(now - ago * 1e3), bottom + 16, "middle", ago ? `−${ago} s` : "now"));
  /** @type {Point[][]} */
  const runs = [];
  for (const point of points) {
    if (point.at - (runs.at(-1)?.at(-1)?.at ?? -Infinity) > GAP_MS) runs.push([]);
    runs.at(-1)?.push(point);
  }
  const kinds = /** @type {const} */ (["reads", "writes"]);
  const curves = kinds.flatMap((kind) =>
    runs.flatMap((run) => {
      const d = `M${run.map((point) => `${x(point.at)} ${y(point[kind])}`).join("L")}`;
      return [svg("path", { class: `area ${kind}`, d: `${d}V${bottom}H${x(run[0]?.at ?? now)}Z` }), svg("path", { class: `curve ${kind}`, d })];
    }),
  );
  const key = (/** @type {"reads" | "writes"} */ kind) => {
    const swatch = svg("svg", { viewBox: "0 0 24 14", "aria-hidden": "true" }, line(`curve ${kind}`, 0, 7, 24, 7));
    return html("span", { class: "key" }, swatch, `${kind} ${count(points.at(-1)?.[kind])}/s`);
  };
  const chart = svg("svg", { viewBox: `0 0 ${width} 214`, role: "img", "aria-label": "Writes and reads per second" }, ...grid, ...ticks, ...curves);
  return [chart, html("div", { class: "keys" }, key("writes"), key("reads"))];
}

/**
 * One row for each stage, all on one logarithmic axis. A row's bars are scaled to its fullest bucket.
 * @type {(names: string[], activity: Activity, bounds: number[], total: number) => Element}
 */
export function stages(names, activity, bounds, total) {
  // A narrow chart has no column of counts.
  const titles = total < 560 ? ["p50", "p99"] : ["p50", "p99", "batches"];
  const column = total < 560 ? 54 : 70;
  const [left, right, top, height] = [70, total - column * titles.length, 18, 25];
  /** @type {(y: number, values: string[], kind?: string) => Element[]} */
  const cells = (y, values, kind) => titles.map((_, index) => text(right + column * (index + 1), y, "end", values[index] ?? "", index < 2 ? kind : ""));
  const bottom = top + height * names.length;
  const width = (right - left) / (bounds.length + 1);
  const edge = (/** @type {number} */ index) => left + index * width;
  // A decade has three buckets, and a label needs about 48 pixels.
  const labelEvery = 3 * Math.ceil(16 / width);
  const axis = bounds.flatMap((bound, index) =>
    index % labelEvery === 0 ? [line("grid", edge(index + 1), top, edge(index + 1), bottom), text(edge(index + 1), bottom + 15, "middle", duration(bound))] : [],
  );
  const rows = names.flatMap((name, row) => {
    const counts = (activity.stages.get(name) ?? []).slice(0, bounds.length + 1);
    const [base, fullest] = [top + height * (row + 1), Math.max(...counts)];
    const bars = counts.flatMap((value, index) => {
      if (value === 0) return [];
      const tall = Math.max(1.5, ((height - 5) * value) / fullest);
      const range = index < bounds.length ? `up to ${duration(bounds[index])}` : `over ${duration(bounds.at(-1))}`;
      const box = { class: "bar", x: edge(index) + 0.5, y: base - tall, width: width - 1, height: tall, rx: 1 };
      return [svg("rect", box, svg("title", {}, `${name}: ${count(value)} batches, ${range}`))];
    });
    const [p50, p99] = [0.5, 0.99].map((fraction) => duration(quantile(counts, bounds, fraction)));
    const figures = cells(base - 6, [p50 ?? "", p99 ?? "", count(sum(counts))], "strong");
    return [line("grid", 0, base, total, base), text(0, base - 6, "start", name, "strong"), ...bars, ...figures];
  });
  const head = cells(11, titles);
  return svg("svg", { viewBox: `0 0 ${total} ${bottom + 20}`, role: "group", "aria-label": "Latency histograms by stage" }, ...axis, ...head, ...rows);
}
