// Builds elements and formats numbers. Strings always become text nodes, so no text from the cluster is ever parsed as markup.

/** @typedef {Node | string} Child */
/** @typedef {Record<string, string | number>} Attributes */

/** @type {(element: Element, attributes: Attributes, children: Child[]) => Element} */
function fill(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, String(value));
  element.append(...children);
  return element;
}

/** @type {(tag: string, attributes?: Attributes, ...children: Child[]) => Element} */
export const html = (tag, attributes = {}, ...children) => fill(document.createElement(tag), attributes, children);

/** @type {(tag: string, attributes?: Attributes, ...children: Child[]) => Element} */
export const svg = (tag, attributes = {}, ...children) =>
  fill(document.createElementNS("http://www.w3.org/2000/svg", tag), attributes, children);

/**
 * Replaces the content of an element. Equal content stays, and with it the selection and any open tooltip.
 * The focus goes to the same link in the new content, or else to the element, so that it does not fall back to the top of the page.
 * @type {(id: string, ...children: Child[]) => void}
 */
export function show(id, ...children) {
  const target = document.getElementById(id);
  if (!target) return;
  const next = fill(/** @type {Element} */ (target.cloneNode(false)), {}, children);
  if (target.isEqualNode(next)) return;
  const focused = document.activeElement;
  const hadFocus = focused !== target && target.contains(focused);
  target.replaceChildren(...next.childNodes);
  if (!hadFocus) return;
  const same = [...target.querySelectorAll("a")].find((link) => link.getAttribute("href") === focused?.getAttribute("href"));
  if (!same) target.tabIndex = 0;
  (same ?? target).focus({ preventScroll: true });
}

/**
 * Charts are drawn at the width that they get, because scaling would shrink their text.
 * @type {(id: string) => number}
 */
export const widthOf = (id) => Math.max(260, document.getElementById(id)?.clientWidth ?? 0);

/** @type {(tone: string, text: string) => Element} */
export const badge = (tone, text) => html("span", { class: `badge ${tone}` }, text);

/** @type {(...children: Child[]) => Element} */
export const empty = (...children) => html("p", { class: "empty" }, ...children);

/**
 * Each column is a title and, optionally, the class of its cells.
 * @type {(columns: [string, string?][], rows: Child[][]) => Element}
 */
export function table(columns, rows) {
  const head = columns.map(([title, kind = ""]) => html("th", { class: kind, scope: "col" }, title));
  const cells = (/** @type {Child[]} */ row) => columns.map(([, kind = ""], index) => html("td", { class: kind }, row[index] ?? NONE));
  return html("table", {}, html("thead", {}, html("tr", {}, ...head)), html("tbody", {}, ...rows.map((row) => html("tr", {}, ...cells(row)))));
}

/**
 * Asks the node that served the page. A browser's own error, such as "Failed to fetch", would not say what to do.
 * @type {(path: string, options: RequestInit) => Promise<{ status: number, text: string }>}
 */
export async function request(path, options) {
  try {
    const response = await fetch(path, options);
    return { status: response.status, text: await response.text() };
  } catch (cause) {
    throw new Error(`The node at ${location.host} does not answer. Start it, or open another node's console.`, { cause });
  }
}

export const NONE = "–";

/** @type {(value: number | undefined) => string} */
export const count = (value) => (value === undefined ? NONE : Math.round(value).toLocaleString("en-US"));

/** @type {(bytes: number) => string} */
export function size(bytes) {
  const power = Math.min(4, Math.floor(Math.log2(Math.max(1, bytes)) / 10));
  return `${Number((bytes / 1024 ** power).toPrecision(3))} ${["B", "KiB", "MiB", "GiB", "TiB"][power]}`;
}

/** @type {(seconds: number | undefined) => string} */
export function duration(seconds) {
  if (seconds === undefined) return NONE;
  const rounded = Number(seconds.toPrecision(2));
  const [scale, unit] = rounded < 1e-3 ? [1e6, "µs"] : rounded < 1 ? [1e3, "ms"] : [1, "s"];
  return `${Number((rounded * scale).toPrecision(2))} ${unit}`;
}

/** @type {(milliseconds: number) => string} */
export function time(milliseconds) {
  const date = new Date(milliseconds);
  const clock = date.toLocaleTimeString("en-GB");
  return date.toDateString() === new Date().toDateString() ? clock : `${date.toLocaleDateString("en-CA")} ${clock}`;
}

/** @type {(value: number, noun: string) => string} */
export const counted = (value, noun) => `${count(value)} ${noun}${value === 1 ? "" : "s"}`;
