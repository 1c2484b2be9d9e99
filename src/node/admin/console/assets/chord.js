// The chord diagram: an arc for each node, and a ribbon for each link.

import { duration, html, svg } from "./dom.js";
import { LABELS, linkState, nodeState } from "./model.js";

/** @import { Sample } from "./types" */

const INNER = 128;
const OUTER = 146;

/** Angles are fractions of a turn, clockwise from the top. @type {(radius: number, angle: number) => [number, number]} */
const point = (radius, angle) => [radius * Math.sin(2 * Math.PI * angle), -radius * Math.cos(2 * Math.PI * angle)];

/** @type {(radius: number, angle: number) => string} */
const at = (radius, angle) => point(radius, angle).map((value) => value.toFixed(1)).join(" ");

/** @type {(radius: number, from: number, to: number) => string} */
const arc = (radius, from, to) => `A${radius} ${radius} 0 ${Number(Math.abs(to - from) > 0.5)} ${Number(from < to)} ${at(radius, to)}`;

/** @type {(id: string, tone: string, mark: Element) => Element} */
const texture = (id, tone, mark) =>
  svg(
    "pattern",
    { id, width: 6, height: 6, patternUnits: "userSpaceOnUse", patternTransform: "rotate(45)" },
    svg("rect", { class: `tint ${tone}`, width: 6, height: 6 }),
    mark,
  );

const textures = () =>
  svg(
    "defs",
    {},
    texture("hatch", "suspect", svg("path", { class: "stripes", d: "M3 0V6" })),
    texture("cross", "compromised", svg("path", { class: "stripes", d: "M3 0V6M0 3H6" })),
    texture("dots", "isolated", svg("circle", { class: "dot", cx: 3, cy: 3, r: 1 })),
  );

/** @type {(sample: Sample, pixels: number) => Element} */
export function chord(sample, pixels) {
  // A narrow diagram has short labels in larger letters.
  const isNarrow = pixels < 500;
  const { members } = sample.overview;
  const size = members.length;
  const span = 0.7 / size;
  const start = (/** @type {number} */ index) => index / size - span / 2;
  // A node's ribbons lie in the order in which they do not cross each other.
  const end = (/** @type {number} */ index, /** @type {number} */ other) => {
    const width = span / (size - 1);
    const from = start(index) + width * (size - 1 - ((other - index + size) % size));
    return /** @type {const} */ ([from + 0.14 * width, from + 0.86 * width]);
  };
  const ribbons = members.flatMap((a, i) =>
    members.slice(0, i).map((b, j) => {
      const [[a0, a1], [b0, b1], radius, state] = [end(i, j), end(j, i), INNER - 4, linkState(sample, a, b)];
      const d = `M${at(radius, a0)}${arc(radius, a0, a1)}Q0 0 ${at(radius, b0)}${arc(radius, b0, b1)}Q0 0 ${at(radius, a0)}Z`;
      const row = sample.detection?.matrix.find(({ observer }) => observer === b.id);
      const trip = row?.peers.find(({ node }) => node === a.id)?.rtt_ms;
      const title = `link ${b.id}–${a.id}: ${state}${trip && state !== "down" ? `, round trip ${duration(trip / 1e3)}` : ""}`;
      return { state, path: svg("path", { class: `ribbon ${state}`, d }, svg("title", {}, title)) };
    }),
  );
  ribbons.sort((a, b) => Number(a.state !== "healthy") - Number(b.state !== "healthy"));
  const nodes = members.map((member, index) => {
    const [from, to, state] = [start(index), start(index) + span, nodeState(sample, member)];
    const d = `M${at(OUTER, from)}${arc(OUTER, from, to)}L${at(INNER, to)}${arc(INNER, to, from)}Z`;
    const [x, y] = point(OUTER + (isNarrow ? 14 : 22), index / size);
    const anchor = Math.abs(x) < 10 ? "middle" : x < 0 ? "end" : "start";
    const text = (/** @type {string} */ kind, /** @type {number} */ down, /** @type {string} */ content) =>
      svg("text", { class: kind, x: x.toFixed(1), y: (y + down).toFixed(1), "text-anchor": anchor }, content);
    const star = member.summary?.role === "leader" ? " ★" : "";
    const name = `node ${member.id}${star}`;
    const symbol = LABELS[state].charAt(0);
    const labels = size <= 10 && !isNarrow ? [text("strong", -3, name), text("symbol", 11, LABELS[state])] : [text("symbol", 4, `${symbol} ${member.id}${star}`)];
    const title = svg("title", {}, `node ${member.id}: ${state}`);
    return svg("g", { class: state, "data-node": member.id }, svg("path", { class: `arc ${state}`, d }, title), ...labels);
  });
  const label = "Nodes and links. The table of nodes and the list of suspects give the same in words.";
  return svg("svg", { class: isNarrow ? "narrow" : "", viewBox: isNarrow ? "-205 -180 410 360" : "-275 -188 550 376", role: "img", "aria-label": label }, textures(), ...ribbons.map(({ path }) => path), ...nodes);
}

export function legend() {
  const key = (/** @type {string} */ state, /** @type {string} */ text) => {
    const swatch = svg("rect", { class: `arc ${state}`, x: 1.5, y: 1.5, width: 21, height: 11, rx: 2 });
    return html("span", { class: "key" }, svg("svg", { viewBox: "0 0 24 14", "aria-hidden": "true" }, swatch), text);
  };
  const states = ["healthy", "suspect", "compromised", "isolated"].map((state) => key(state, state));
  return [...states, key("unreachable", "down"), "★ leader"];
}
