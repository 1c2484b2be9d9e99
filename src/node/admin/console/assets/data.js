// The page for an application's developer. It scans keys through `POST /data`, which only reads. The password stays in its field.

import { NONE, count, counted, duration, empty, html, show, size, table, time } from "./dom.js";

/** @import { DataPage, Key, Scan } from "./types" */
/** @import { Child } from "./dom.js" */

/** One click asks for no more pages, so that a forgotten tab does not scan a large store. */
const PAGES = 50;
const ROWS = 50;
/** Where keys have no common prefixes, the rest is counted together. */
const PREFIXES_MAX = 20_000;

const form = /** @type {HTMLFormElement} */ (document.getElementById("query"));
const more = /** @type {HTMLButtonElement} */ (document.getElementById("more"));
const field = (/** @type {string} */ name) => /** @type {HTMLInputElement} */ (form.elements.namedItem(name));

/** @type {Scan | undefined} */
let current;

/** @type {(scan: Scan, key: Key) => void} */
function add(scan, key) {
  const start = scan.query.prefix.length;
  const end = key.name.slice(start).search(/[:/]/);
  const own = end < 0 ? "" : key.name.slice(0, start + end + 1);
  const name = scan.prefixes.has(own) || scan.prefixes.size < PREFIXES_MAX ? own : "";
  const [{ keys, bytes }, added] = [scan.prefixes.get(name) ?? { keys: 0, bytes: 0 }, key.bytes ?? 0];
  scan.prefixes.set(name, { keys: keys + 1, bytes: bytes + added });
  scan.keys += 1;
  scan.bytes += added;
}

/** @type {(a: { bytes: number | null }, b: { bytes: number | null }) => number} */
const bySize = (a, b) => (b.bytes ?? 0) - (a.bytes ?? 0);

/** @type {(prefix: string, text: string) => Element} */
const link = (prefix, text) => html("a", { href: `#${encodeURIComponent(prefix)}` }, text);

/**
 * A text in place of the rows is the reason why the user may not see them.
 * @type {<T>(id: string, rows: T[] | string, none: string, columns: [string, string?][], cells: (row: T) => Child[]) => void}
 */
function panel(id, rows, none, columns, cells) {
  if (typeof rows === "string") show(id, empty(rows));
  else show(id, rows.length > 0 ? table(columns, rows.map(cells)) : empty(none));
}

/** @param {Scan} scan */
function showKeys(scan) {
  const prefixes = [...scan.prefixes].map(([name, totals]) => ({ name, ...totals })).sort(bySize).slice(0, ROWS);
  const none = "No key that this user may read.";
  panel("prefixes", prefixes, none, [["Prefix", "prose"], ["Keys", "number"], ["Size", "number"], ["Share"]], ({ name, keys, bytes }) => [
    name ? link(name, `${name}*`) : html("span", { class: "muted" }, "other keys"),
    count(keys),
    size(bytes),
    html("meter", { value: bytes, max: Math.max(1, scan.bytes) }),
  ]);
  panel("keys", scan.largest, none, [["Key", "prose"], ["Type"], ["Size", "number"]], ({ name, type, bytes }) => [name, type || NONE, bytes === null ? NONE : size(bytes)]);
  show("source", `${scan.cursor === "0" ? "all" : "the first"} ${counted(scan.keys, "key")}, ${size(scan.bytes)}`);
}

/** @param {DataPage} page */
function showRest({ indexes = [], slow = [], errors = [] }) {
  /** @type {[string, string?][]} */
  const columns = [["Index"], ["Keys"], ["Fields", "prose"], ["Documents", "number"], ["Not indexed", "number"], ["Built", "number"]];
  panel("indexes", indexes, "No index that this user may search.", columns, ({ name, prefixes, fields, documents, failures, built }) => [
    html("strong", {}, name),
    prefixes.map((prefix) => `${prefix}*`).join(", "),
    fields.join(", "),
    count(documents),
    count(failures),
    `${Math.floor(built * 100)} %`,
  ]);
  panel("slow", slow, "No command was slow.", [["Time"], ["Command", "prose"], ["Took", "number"]], (entry) => [
    time(entry.time_ms),
    entry.command,
    duration(entry.microseconds / 1e6),
  ]);
  const sorted = typeof errors === "string" ? errors : [...errors].sort((a, b) => b.count - a.count);
  panel("errors", sorted, "No command has failed.", [["Error", "prose"], ["Replies", "number"]], (error) => [error.code, count(error.count)]);
}

/** @type {(scan: Scan) => Promise<DataPage>} */
async function fetchPage({ query, cursor }) {
  const response = await fetch("/data", { method: "POST", body: JSON.stringify({ ...query, cursor }) });
  const text = await response.text();
  if (response.ok) return JSON.parse(text);
  const reason = text.startsWith("{") ? JSON.parse(text).error : text;
  throw new Error(reason.startsWith("WRONGPASS") ? "Enter the user and the password that your application uses." : reason);
}

/** @param {Scan} scan */
async function proceed(scan) {
  more.hidden = true;
  for (let pages = 0; pages < PAGES && scan.cursor !== "0"; pages += 1) {
    const page = await fetchPage(scan);
    if (scan !== current) return;
    if (scan.cursor === "") showRest(page);
    if (typeof page.scan === "string") throw new Error(page.scan);
    page.scan.keys.forEach((key) => add(scan, key));
    scan.largest = [...scan.largest, ...page.scan.keys].sort(bySize).slice(0, ROWS);
    scan.cursor = page.scan.cursor;
    showKeys(scan);
  }
  more.hidden = scan.cursor === "0";
}

/** @param {Scan} scan */
function run(scan) {
  show("banner");
  proceed(scan).catch((/** @type {Error} */ error) => scan === current && show("banner", html("p", { class: "banner" }, error.message)));
}

function begin() {
  const query = { user: field("user").value, password: field("password").value, database: Number(field("database").value), prefix: field("prefix").value };
  ["prefixes", "keys", "indexes", "slow", "errors", "source"].forEach((id) => show(id));
  run((current = { query, cursor: "", keys: 0, bytes: 0, prefixes: new Map(), largest: [] }));
}

// The prefix is in the address, so the browser's Back button leads out of it.
function follow() {
  field("prefix").value = new URLSearchParams(`prefix=${location.hash.slice(1)}`).get("prefix") ?? "";
  begin();
}

form.addEventListener("submit", (event) => {
  event.preventDefault();
  history.pushState(null, "", `#${encodeURIComponent(field("prefix").value)}`);
  begin();
});
more.addEventListener("click", () => current && run(current));
addEventListener("hashchange", follow);
follow();
