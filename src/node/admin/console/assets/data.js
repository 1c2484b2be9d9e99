// The page for an application's developer. It scans keys through `POST /data`, which only reads. The password stays in its field.
// Names arrive escaped as by redis-cli, and are sent back in that form.

import { NONE, count, counted, duration, empty, html, request, show, size, table, time } from "./dom.js";

/** @import { DataPage, Details, Key, Scan, Totals } from "./types" */
/** @import { Child } from "./dom.js" */

/** One click finds no more keys and asks for no more pages, so that a forgotten tab does not scan a large store. */
const CLICK_KEYS = 100_000;
const CLICK_PAGES = 500;
/** The tab keeps no more keys. */
const KEYS_MAX = 1_000_000;
const ROWS = 50;
/** Where keys have no common prefixes, the rest is counted together. */
const PREFIXES_MAX = 20_000;
const REDRAW_MS = 500;
/** The names of one request must fit its body. */
const NAMES_LENGTH_MAX = 40_000;

const element = (/** @type {string} */ id) => /** @type {HTMLElement} */ (document.getElementById(id));
const form = /** @type {HTMLFormElement} */ (element("query"));
const order = /** @type {HTMLSelectElement} */ (element("order"));
const field = (/** @type {string} */ name) => /** @type {HTMLInputElement} */ (form.elements.namedItem(name));

/** @type {Scan | undefined} */
let current;

/**
 * A button that is hidden or disabled would lose the focus.
 * @type {(id: string, isEnabled: boolean) => void}
 */
const enable = (id, isEnabled) => element(id).setAttribute("aria-disabled", String(!isEnabled));

/** @type {(id: string, act: (scan: Scan) => void) => void} */
const onClick = (id, act) => element(id).addEventListener("click", () => current && element(id).getAttribute("aria-disabled") !== "true" && act(current));

/** @type {(totals: Totals, key: Key) => Totals} */
const plus = ({ keys, bytes, unsized }, key) => ({ keys: keys + 1, bytes: bytes + (key.bytes ?? 0), unsized: unsized + Number(key.bytes === null) });
const NOTHING = { keys: 0, bytes: 0, unsized: 0 };

/** @type {(scan: Scan, prefix: string, key: Key) => void} */
function add(scan, prefix, key) {
  // SCAN may return a key twice.
  if (scan.names.has(key.name)) return;
  scan.names.add(key.name);
  scan.keys.push(key);
  const end = key.name.slice(prefix.length).search(/[:/]/);
  const own = end < 0 ? "" : key.name.slice(0, prefix.length + end + 1);
  const name = scan.prefixes.has(own) || scan.prefixes.size < PREFIXES_MAX ? own : "";
  scan.prefixes.set(name, plus(scan.prefixes.get(name) ?? NOTHING, key));
  scan.totals = plus(scan.totals, key);
}

/** @type {(a: { name: string }, b: { name: string }) => number} */
const byName = (a, b) => Number(a.name > b.name) - Number(a.name < b.name);

/** @type {(a: { name: string, bytes: number | null }, b: { name: string, bytes: number | null }) => number} */
const bySize = (a, b) => (b.bytes ?? 0) - (a.bytes ?? 0) || byName(a, b);

/** Quotes show where blanks begin and end. @type {(name: string, suffix?: string) => Element} */
const nameOf = (name, suffix = "") => html("code", {}, `${/^[^ \\]+$/.test(name) ? name : `"${name}"`}${suffix}`);

/** @type {(text: string) => Element} */
const muted = (text) => html("span", { class: "muted" }, text);

/**
 * A sum that lacks some keys is only a lower bound.
 * @type {(scan: Scan, totals: Totals) => string}
 */
function sizeOf(scan, { keys, bytes, unsized }) {
  if (unsized > 0 && unsized === keys) return "size unknown";
  return `${scan.cursor !== "0" || unsized > 0 ? "at least " : ""}${size(bytes)}`;
}

/** @type {(details: Details) => string} */
function deadline({ ttl_ms, at }) {
  if (typeof ttl_ms !== "number") return "unknown";
  if (ttl_ms < 0) return "none";
  // A date ends in the year 275760.
  return at + ttl_ms < 8e15 ? time(at + ttl_ms) : `in ${count(ttl_ms / 86_400_000)} days`;
}

/** @type {[string, string?][]} */
const KEY_COLUMNS = [["Key", "name"], ["Type"], ["Size", "number"], ["Deadline"], ["Value begins with", "prose value"]];

/** @type {(key: Key, details: Details | undefined) => Child[]} */
function keyCells({ name, type, bytes, is_cut }, details) {
  const head = [nameOf(name), type ?? "unknown", typeof bytes === "number" ? size(bytes) : "unknown"];
  if (!details) return [...head, NONE, muted(is_cut ? "the name is too long to look up" : "loading")];
  if (details.type === "none") return [...head, NONE, muted("deleted since the scan")];
  return [...head, deadline(details), details.value === undefined ? muted(details.hidden ?? "") : html("code", {}, details.value)];
}

/**
 * A text in place of the rows is the reason why they are missing.
 * @type {<T>(id: string, rows: T[] | string, none: string, columns: [string, string?][], cells: (row: T) => Child[]) => void}
 */
function panel(id, rows, none, columns, cells) {
  if (typeof rows === "string") show(id, empty(rows));
  else show(id, rows.length > 0 ? table(columns, rows.map(cells)) : empty(none));
}

/** @type {(scan: Scan) => string} */
const noKeys = (scan) => (scan.cursor === "0" ? "No key that this user may read starts with this." : "None so far. The scan is not complete.");

/** @param {Scan} scan */
function showPrefixes(scan) {
  const all = [...scan.prefixes].map(([name, totals]) => ({ name, ...totals })).sort(bySize);
  const shown = all.filter(({ name }) => name).slice(0, ROWS);
  /** @type {(part: keyof Totals) => number} */
  const rest = (part) => shown.reduce((left, totals) => left - totals[part], scan.totals[part]);
  if (rest("keys") > 0) shown.push({ name: "", keys: rest("keys"), bytes: rest("bytes"), unsized: rest("unsized") });
  panel("prefixes", shown, noKeys(scan), [["Prefix", "prose"], ["Keys", "number"], ["Size", "number"], ["Share"]], (row) => [
    row.name ? html("a", { href: `#${encodeURIComponent(row.name)}` }, nameOf(row.name, "*")) : muted("other keys"),
    `${scan.cursor === "0" ? "" : "at least "}${count(row.keys)}`,
    sizeOf(scan, row),
    html("meter", { value: row.bytes, max: Math.max(1, scan.totals.bytes) }),
  ]);
  const unsized = scan.totals.unsized > 0 ? `; this user may not run MEMORY USAGE on ${counted(scan.totals.unsized, "key")}` : "";
  const remainder = scan.cursor === "0" ? "" : scan.keys.length < KEYS_MAX ? "; the scan is not complete" : "; type a longer prefix for the rest";
  show("source", `${scan.cursor === "0" ? "all" : "the first"} ${counted(scan.totals.keys, "key")}, ${sizeOf(scan, scan.totals)}${unsized}${remainder}`);
}

/** @type {(scan: Scan) => Key[]} */
const visible = (scan) => scan.keys.slice(scan.first, scan.first + ROWS);

/** @param {Scan} scan */
function showKeys(scan) {
  const [rows, total] = [visible(scan), scan.keys.length];
  panel("keys", rows, noKeys(scan), KEY_COLUMNS, (key) => keyCells(key, scan.details.get(key.name)));
  show("range", total > 0 ? `${count(scan.first + 1)}–${count(scan.first + rows.length)} of ${count(total)}${scan.cursor === "0" ? "" : " so far"}` : "");
  enable("previous", scan.first > 0);
  enable("next", scan.first + ROWS < total);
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
  panel("slow", slow, "No command that this user may run was slow.", [["Time"], ["Command", "prose"], ["Took", "number"]], (entry) => [
    time(entry.time_ms),
    entry.command,
    duration(entry.microseconds / 1e6),
  ]);
  const sorted = typeof errors === "string" ? errors : [...errors].sort((a, b) => b.count - a.count);
  panel("errors", sorted, "No command has failed.", [["Error", "prose"], ["Replies", "number"]], (error) => [error.code, count(error.count)]);
}

/** @type {(scan: Scan, wanted: { cursor: string } | { keys: string[] }) => Promise<DataPage>} */
async function ask({ query }, wanted) {
  const { status, text } = await request("/data", { method: "POST", body: JSON.stringify({ ...query, ...wanted }) });
  if (status === 200) return JSON.parse(text);
  const reason = text.startsWith("{") ? JSON.parse(text).error : text;
  if (!reason.startsWith("WRONGPASS")) throw new Error(reason);
  throw new Error(query.password ? "The user or the password is wrong, or the user is turned off." : "Enter the user and the password that your application uses.");
}

/** @type {(scan: Scan, keys: string[]) => Promise<Details[]>} */
async function describe(scan, keys) {
  const { keys: rows = [] } = await ask(scan, { keys });
  return rows.map((row) => ({ ...row, at: Date.now() }));
}

/**
 * Fetches the deadlines and values of the rows on screen, one request at a time.
 * @param {Scan} scan
 */
async function describeVisible(scan) {
  if (scan.isDescribing) return;
  scan.isDescribing = true;
  try {
    while (scan === current) {
      let length = 0;
      const missing = visible(scan).filter(({ name, is_cut }) => !is_cut && !scan.details.has(name)).map(({ name }) => name);
      const names = missing.filter((name) => (length += JSON.stringify(name).length) < NAMES_LENGTH_MAX);
      if (names.length === 0) return;
      const rows = await describe(scan, names);
      names.forEach((name, index) => scan.details.set(name, rows[index]));
      if (scan === current) showKeys(scan);
    }
  } finally {
    scan.isDescribing = false;
  }
}

/** @param {Scan} scan */
async function lookUp(scan) {
  const typed = scan.query.prefix;
  const [details] = typed ? await describe(scan, [typed]) : [];
  if (scan !== current || !details) return;
  const isFound = details.type !== "none" && (details.type !== null || details.value !== undefined);
  const none = details.type === "none" ? "No key has exactly this name." : "This user may not look up a key of this name.";
  // Text that ends like a prefix was not meant as a key.
  if (!isFound && /[*:/]$/.test(typed)) return;
  const content = isFound ? table(KEY_COLUMNS, [keyCells(details, details)]) : empty(none);
  show("exact", html("section", {}, html("h2", {}, "The key of this name"), html("div", { class: "scroll" }, content)));
}

/** @type {(scan: Scan, work: Promise<void>) => void} */
function report(scan, work) {
  work.catch((/** @type {Error} */ error) => scan === current && show("banner", html("p", { class: "banner" }, error.message)));
}

/** @param {Scan} scan */
function turnPage(scan, first = scan.first) {
  if (first !== scan.first) element("keys").scrollTop = 0;
  scan.first = first;
  showKeys(scan);
  report(scan, describeVisible(scan));
}

/** @param {Scan} scan */
function redraw(scan, first = scan.first) {
  scan.keys.sort(order.value === "name" ? byName : bySize);
  showPrefixes(scan);
  turnPage(scan, first);
}

/** @param {Scan} scan */
async function proceed(scan) {
  const limit = Math.min(KEYS_MAX, scan.keys.length + CLICK_KEYS);
  let drawnAt = 0;
  enable("more", false);
  try {
    for (let pages = 0; pages < CLICK_PAGES && scan.keys.length < limit && scan.cursor !== "0"; pages += 1) {
      const page = await ask(scan, { cursor: scan.cursor });
      if (scan !== current) return;
      if (scan.cursor === "") showRest(page);
      if (typeof page.scan !== "object") throw new Error(page.scan);
      for (const key of page.scan.keys) add(scan, page.scan.prefix, key);
      scan.cursor = page.scan.cursor;
      if (Date.now() - drawnAt < REDRAW_MS) continue;
      redraw(scan);
      drawnAt = Date.now();
    }
  } finally {
    if (scan === current && scan.cursor !== "") redraw(scan);
    if (scan === current) enable("more", scan.cursor !== "0" && scan.keys.length < KEYS_MAX);
  }
}

function begin() {
  const query = { user: field("user").value, password: field("password").value, database: Number(field("database").value), prefix: field("prefix").value };
  ["banner", "exact", "prefixes", "keys", "range", "indexes", "slow", "errors", "source"].forEach((id) => show(id));
  ["previous", "next", "more"].forEach((id) => enable(id, false));
  /** @type {Scan} */
  const scan = { query, cursor: "", keys: [], names: new Set(), totals: NOTHING, prefixes: new Map(), first: 0, details: new Map(), isDescribing: false };
  current = scan;
  report(scan, lookUp(scan).then(() => (scan === current ? proceed(scan) : undefined)));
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
onClick("more", (scan) => {
  show("banner");
  report(scan, proceed(scan));
});
onClick("previous", (scan) => turnPage(scan, scan.first - ROWS));
onClick("next", (scan) => turnPage(scan, scan.first + ROWS));
order.addEventListener("change", () => current?.cursor && redraw(current, 0));
addEventListener("hashchange", follow);
follow();
