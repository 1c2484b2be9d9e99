// The tiles, tables and lists of the page.

import { NONE, badge, count, counted, duration, empty, html, size, table, time } from "./dom.js";
import { LABELS, addCounts, lagOf, nodeState, quantile, sum, summaryOf } from "./model.js";

/** @import { Activity, Backup, ClassRates, Finding, Group, Health, Overview, Sample, Suspicion } from "./types" */

/** A partition or a disk that is this full causes a warning. */
const NEARLY_FULL = 0.9;

/**
 * The share of clients' commands that were served. During an outage it is 0 even while they all still wait.
 * @type {(classes: ClassRates[], outages: Finding[]) => number | undefined}
 */
function availability(classes, outages) {
  const all = sum(classes.map(({ commands, refused, failed }) => commands + refused + failed));
  if (all > 0) return sum(classes.map(({ commands }) => commands)) / all;
  return outages.length > 0 ? 0 : undefined;
}

/** @type {(overview: Overview) => Finding[]} */
const outagesOf = (overview) => overview.health.findings.filter(({ is_outage }) => is_outage);

/** @type {(ratio: number | undefined, decimals?: number) => string} */
const percent = (ratio, decimals = 0) => (ratio === undefined ? NONE : `${Math.floor(ratio * 10 ** (2 + decimals)) / 10 ** decimals} %`);

/** @type {(ratio: number, mayBeFull?: boolean) => Element | string} */
const fullness = (ratio, mayBeFull = false) => (ratio >= NEARLY_FULL && !mayBeFull ? badge("alert", `! ${percent(ratio)}`) : percent(ratio));

/** @type {(name: string) => string} */
const words = (name) => name.replaceAll(/[-_]/g, " ");

/** @type {(overview: Overview) => number} */
const violations = (overview) => sum(overview.members.map(({ summary }) => summary?.violations ?? 0));

/** @type {(backup: Backup) => [value: string, note: string, isAlarm: boolean]} */
function backupTile({ plan, restorable_ms, age_ms, gaps, error, stopped, has_lost_objects }) {
  if (stopped) return ["stopped", stopped.restorable_ms === null ? "nothing to restore" : `restores up to ${time(stopped.restorable_ms)}`, true];
  if (!plan) return ["off", "see quorate ctl backup start", false];
  if (has_lost_objects) return ["incomplete", "replacing lost objects", true];
  if (restorable_ms === null) return [error ? "failing" : "starting", "no checkpoint yet", error !== null];
  return [`${count(age_ms / 1000)} s old`, counted(gaps.length, "gap"), error !== null || age_ms > plan.alert_ms];
}

/**
 * The node computes the verdict, so that the page says the same as `quorate ctl status`.
 * @type {(health: Health) => Element}
 */
export function verdict({ state, summary }) {
  return state === "healthy" ? badge("healthy", `✓ ${summary}`) : badge(state === "warning" ? "warning" : "alert", `! ${summary}`);
}

/**
 * A section for the findings that the verdict does not spell out.
 * @type {(health: Health) => Element[]}
 */
export function findings({ summary, findings: all }) {
  const rows = all.filter(({ text }) => !summary.includes(text)).map(({ cause, text }) =>
    html("div", { class: "finding" }, cause ? badge("alert", "! writes fail") : badge("warning", "! warning"), html("p", {}, text)),
  );
  return rows.length > 0 ? [html("section", {}, html("h2", {}, "Other findings"), html("div", { class: "scroll short" }, ...rows))] : [];
}

/** @type {(sample: Sample, activity: Activity) => Element[]} */
export function tiles(sample, activity) {
  const { overview, healing } = sample;
  const [nodes, classes] = [[...activity.nodes.values()], [...activity.classes.values()]];
  const latency = classes.reduce((total, totals) => addCounts(total, totals.latency), /** @type {number[]} */ ([]));
  const available = availability(classes, outagesOf(overview));
  const healthy = overview.members.filter((member) => nodeState(sample, member) === "healthy").length;
  const [writes, reads] = [sum(nodes.map((node) => node.writes)), sum(nodes.map((node) => node.reads))];
  /** @type {(title: string, value: string, note: string, isAlarm?: boolean) => Element} */
  const tile = (title, value, note, isAlarm = false) =>
    html("div", { class: isAlarm ? "tile alarm" : "tile" }, html("small", {}, title), html("strong", {}, value), html("small", {}, note));
  const percentile = (/** @type {number} */ fraction) => duration(quantile(latency, overview.bounds, fraction));
  return [
    tile("Healthy nodes", `${healthy} of ${overview.members.length}`, counted(overview.group_count, "group"), healthy < overview.members.length),
    tile("Commands per second", nodes.length > 0 ? count(writes + reads) : NONE, `${count(writes)} of them writes`),
    tile("Commit latency, p50", percentile(0.5), `p99 ${percentile(0.99)}`),
    tile("Availability", percent(available, 2), "of clients' commands, last 5 s", (available ?? 1) < 1),
    tile("Safety violations", count(violations(overview)), "since the nodes started", violations(overview) > 0),
    tile("Continuous backup", ...backupTile(overview.usage.backup)),
    tile("Self-healing", healing?.state ?? NONE, healing ? `mode ${healing.mode}, ${counted(healing.spares.length, "spare")}` : "not available", healing?.state === "escalate"),
  ];
}

/**
 * A section that exists only while a link or a member is missing.
 * @type {(overview: Overview) => Element[]}
 */
export function partition({ node, health, partition: view }) {
  if (!view || view.sides.length + view.cut_links.length + view.unreachable.length === 1) return [];
  const list = (/** @type {number[]} */ ids) => `${ids.length === 1 ? "node" : "nodes"} ${ids.join(", ")}`;
  const short = [...new Set(health.findings.filter(({ cause }) => cause === "no_quorum").map((finding) => finding.class))];
  const sides = view.sides.map(({ nodes, has_quorum }, index) => {
    const isHere = nodes.includes(node);
    const lack = !has_quorum ? "no quorum" : isHere && short.length > 0 ? `no quorum for ${short.join(", ")}` : "";
    const label = lack ? badge("alert", `! side ${index + 1}`) : badge("healthy", `✓ side ${index + 1}`);
    return [label, `${list(nodes)}: ${lack || "quorum"}${isHere ? "; this node is here" : ""}`];
  });
  const links = view.cut_links.map(({ from, to, is_one_way }) =>
    is_one_way
      ? [badge("suspect", `! ${from} → ${to}`), `packets from node ${from} do not reach node ${to}; the other direction works`]
      : [badge("suspect", `! ${from} – ${to}`), `nodes ${from} and ${to} are running, but not connected`],
  );
  const unreachable = view.unreachable.length > 0 ? [[badge("unreachable", LABELS.unreachable), `nobody reaches ${list(view.unreachable)}`]] : [];
  const note = `${counted(view.monitors.length, "outside monitor")}, ${counted(view.queued_writes, "queued write")} on this node`;
  const heading = html("h2", {}, "Sides of the network ", html("small", {}, note));
  return [html("section", {}, heading, html("div", { class: "scroll short" }, table([["Part"], ["Finding", "prose"]], [...sides, ...links, ...unreachable])))];
}

/** @type {(overview: Overview, id: number) => string[]} */
function storage(overview, id) {
  const totals = overview.storage[id];
  return totals ? [`${count(totals.disk_bytes / 2 ** 20)} MiB`, count(totals.cache_hits), count(totals.cold_reads)] : [NONE, NONE, NONE];
}

/** @type {(sample: Sample, activity: Activity) => Element} */
export function nodes(sample, activity) {
  const { overview } = sample;
  const rows = overview.members.map((member) => {
    const { id, summary } = member;
    const [state, rates] = [nodeState(sample, member), activity.nodes.get(id)];
    const head = [html("strong", {}, String(id)), badge(state, LABELS[state])];
    if (!summary) return head;
    const lags = overview.groups.flatMap((group) => lagOf(overview, group, id) ?? []);
    const lag = lags.length > 0 ? count(Math.max(...lags)) : NONE;
    const [leads, memory] = [`${count(summary.groups.led)} of ${count(summary.groups.hosted)}`, `${count(summary.resident_bytes / 2 ** 20)} MiB`];
    return [...head, summary.role || "recovering", leads, lag, count(rates?.writes), count(rates?.reads), count(summary.connections), memory, ...storage(overview, id)];
  });
  const numbers = ["Leads", "Lag", "Writes/s", "Reads/s", "Clients", "Memory", "Values on disk", "Cache hits", "Cold reads"].map((title) => /** @type {[string, string]} */ ([title, "number"]));
  return table([["Node"], ["State"], [overview.group_count > 1 ? "Role in group 1" : "Role"], ...numbers], rows);
}

/** @param {Sample} sample */
export function suspects({ detection, healing }) {
  /** @type {(label: Element, ...lines: Element[]) => Element} */
  const finding = (label, ...lines) => html("div", { class: "finding" }, label, html("div", {}, ...lines));
  /** @type {(who: string, suspicion: Suspicion, detail?: string) => Element} */
  const suspect = (who, { cause, score, since, explanation }, detail = "") => {
    const head = html("p", {}, html("strong", {}, words(cause)), html("small", {}, ` ${detail}since ${time(since)}, score ${score.toFixed(2)}`));
    return finding(badge("suspect", `! ${who}`), head, html("p", {}, explanation));
  };
  const responses = (healing?.incidents ?? []).map(({ node, state, restrictions, text }) => {
    const steps = restrictions.length > 0 ? ` in force: ${restrictions.map(words).join(", ")}` : "";
    return finding(badge("action", `→ node ${node}`), html("p", {}, html("strong", {}, `response: ${state}`), html("small", {}, steps)), html("p", {}, text));
  });
  const all = [
    ...(detection?.suspects ?? []).map((its) => suspect(`node ${its.node}`, its)),
    ...(detection?.links ?? []).map((its) => suspect(`link ${its.nodes.join("–")}`, its)),
    ...responses,
    ...(detection?.workers ?? []).map((its) => suspect(`worker ${its.worker}`, its, `model ${its.model}, `)),
    ...(detection?.clients ?? []).map((its) => suspect(`client ${its.client}`, its, `${its.address}, `)),
  ];
  if (!detection?.active) all.push(empty("Fault detection is not running. It is switched off."));
  return all.length > 0 ? all : [empty("No node, link, worker or client is suspected.")];
}

/** @type {(sample: Sample, activity: Activity) => Element} */
export function classes({ overview, tolerance }, activity) {
  const names = new Set([...overview.groups.map((group) => group.class), ...(tolerance?.classes ?? []).map(({ name }) => name)]);
  const rows = [...names].map((name) => {
    const [group, copies, totals] = [overview.groups.find((it) => it.class === name), tolerance?.classes.find((it) => it.name === name), activity.classes.get(name)];
    const margin = copies?.may_fail === null ? "no quorum" : `${copies?.may_fail} may fail`;
    const redundancy = copies ? badge(copies.reduced ? "alert" : "healthy", `${copies.reachable} of ${copies.voters}, ${margin}`) : NONE;
    const title = html("span", {}, html("strong", {}, name), html("small", {}, ` ${group ? `${group.prefix}*` : ""}`), html("br"), html("small", {}, (group ?? copies)?.protocol ?? ""));
    const head = [title, redundancy];
    if (!totals) return head;
    return [...head, count(totals.commands), percent(availability([totals], outagesOf(overview).filter((it) => it.class === name)), 2), duration(quantile(totals.latency, overview.bounds, 0.99))];
  });
  return table([["Class and keys"], ["Redundancy"], ["Commands/s", "number"], ["Available", "number"], ["Commit p99", "number"]], rows);
}

/** @type {(overview: Overview, activity: Activity) => Element} */
export function quotas({ usage }, activity) {
  const rows = usage.classes.map(({ name, keys, bytes, quota_bytes, fullest_ratio, evicts }) => [
    html("span", {}, html("strong", {}, name), html("small", {}, evicts ? " evicts" : "")),
    count(keys),
    size(bytes),
    quota_bytes > 0 ? size(quota_bytes) : "none",
    quota_bytes > 0 ? fullness(fullest_ratio, evicts) : NONE,
    count(activity.classes.get(name)?.refused),
  ]);
  return table([["Class"], ["Keys", "number"], ["Size", "number"], ["Quota", "number"], ["Fullest", "number"], ["Refused/s", "number"]], rows);
}

/** @param {Overview} overview */
export function hosts({ members, usage }) {
  const rows = members.map(({ id }) => {
    const [head, node] = [html("strong", {}, String(id)), usage.nodes[id]];
    if (!node) return [head];
    const disk = node.disk_size_bytes > 0 ? [fullness(1 - node.disk_free_bytes / node.disk_size_bytes), size(node.disk_free_bytes)] : [];
    return [head, node.host, node.version, ...disk];
  });
  return table([["Node"], ["Host"], ["Version"], ["Disk used", "number"], ["Disk free", "number"]], rows);
}

/** @param {Overview} overview */
export function groups(overview) {
  const replica = (/** @type {Group} */ group, /** @type {number} */ id) => {
    const [leads, lag] = [group.leader === id, lagOf(overview, group, id)];
    const attributes = { class: leads ? "replica leader" : "replica", title: `node ${id}${leads ? ", the leader" : ""}, lag ${count(lag)}` };
    return html("span", attributes, `${leads ? "★ " : ""}${id}`, html("small", {}, lag === undefined ? " ?" : lag > 0 ? ` −${count(lag)}` : ""));
  };
  const rows = overview.groups.map((group) => {
    const isHeadless = group.leader === null && !group.is_leaderless;
    const replicas = html("span", {}, ...group.members.map((id) => replica(group, id)), isHeadless ? badge("alert", "! no leader") : "");
    return [String(group.id), group.class, replicas];
  });
  const hidden = overview.group_count - rows.length;
  const rest = hidden > 0 ? [empty(`${count(hidden)} more; quorate ctl groups list shows all.`)] : [];
  return [table([["Group"], ["Class"], ["Replicas", "prose"]], rows), ...rest];
}

/** @param {Overview} overview */
export function evidence(overview) {
  /** @type {Map<string, { node: number, kind: string, holders: Set<number> }>} */
  const found = new Map();
  for (const { id, summary } of overview.members) {
    for (const [node, kind] of summary?.evidence ?? []) {
      const row = found.get(`${node} ${kind}`) ?? { node, kind, holders: new Set() };
      found.set(`${node} ${kind}`, { ...row, holders: row.holders.add(id) });
    }
  }
  if (found.size === 0) return [empty("No node holds evidence of Byzantine behaviour.")];
  const rows = [...found.values()].map(({ node, kind, holders }) => [
    holders.has(overview.node) ? badge("compromised", `✕ node ${node}`) : badge("warning", `? node ${node}`),
    words(kind),
    `${[...holders].join(", ")}${holders.has(overview.node) ? "" : " (not verified here)"}`,
  ]);
  const download = summaryOf(overview, overview.node)?.evidence.length ? [html("a", { href: "/evidence" }, "This node's proofs"), ". "] : [];
  return [table([["Against"], ["Kind"], ["Held by nodes", "prose"]], rows), empty(...download, "Verify them with quorate ctl evidence.")];
}

/** @param {Sample} sample */
export function audit({ audit }) {
  if (!audit) return empty("This node has no audit trail. It is a witness, or the cluster is still loading.");
  if (audit.entries.length === 0) return empty("Nothing has been recorded yet.");
  const tones = ["anomaly", "action", "outcome", "command", "alert"];
  const rows = [...audit.entries].reverse().map(({ seq, time_ms, by, kind, name, node, text }) => [
    html("span", { class: "muted", title: `entry ${seq}, recorded by node ${by}` }, time(time_ms)),
    badge(tones.includes(kind) ? kind : "command", kind),
    node === null ? NONE : String(node),
    html("span", {}, html("strong", {}, words(name)), ` ${text}`),
  ]);
  return table([["Time"], ["Kind"], ["Node"], ["Event", "prose"]], rows);
}

/**
 * A section that exists only while members or groups change.
 * @type {(overview: Overview) => Element[]}
 */
export const operations = ({ operations: all }) =>
  all.length > 0 ? [html("section", {}, html("h2", {}, "Operations in progress"), html("div", { class: "scroll short" }, ...all.map((text) => html("p", {}, text))))] : [];
