// Derives rates, latencies and the states of nodes and links from the answers of the admin endpoint.

/** @import { Activity, Group, LinkState, Member, NodeState, Overview, Sample, Summary } from "./types" */

/** @type {Record<NodeState, string>} */
export const LABELS = {
  healthy: "✓ healthy",
  suspect: "! suspect",
  compromised: "✕ compromised",
  isolated: "◐ isolated",
  unreachable: "○ unreachable",
  silent: "? no data",
};

/** @type {(values: number[]) => number} */
export const sum = (values) => values.reduce((total, value) => total + value, 0);

/**
 * Adds the difference of two histograms to `total`.
 * @type {(total: number[], now: number[], before?: number[]) => number[]}
 */
export function addCounts(total, now, before = []) {
  now.forEach((value, index) => (total[index] = (total[index] ?? 0) + Math.max(0, value - (before[index] ?? 0))));
  return total;
}

/**
 * Estimates a quantile by linear interpolation within its bucket.
 * @type {(counts: number[], bounds: number[], fraction: number) => number | undefined}
 */
export function quantile(counts, bounds, fraction) {
  const bound = (/** @type {number} */ index) => bounds[Math.min(index, bounds.length - 1)] ?? 0;
  let rank = fraction * sum(counts);
  for (const [index, value] of counts.entries()) {
    if (value > 0 && rank <= value) return bound(index - 1) + ((bound(index) - bound(index - 1)) * rank) / value;
    rank -= value;
  }
  return undefined;
}

/** @type {(overview: Overview, id: number) => Summary | undefined} */
export const summaryOf = (overview, id) => overview.members.find((member) => member.id === id)?.summary ?? undefined;

/**
 * A class may have the name of an inherited property, such as `constructor`.
 * @type {(overview: Overview, id: number, kind: "refused" | "failed", name: string) => number}
 */
const countOf = (overview, id, kind, name) => new Map(Object.entries(overview.usage.nodes[id]?.[kind] ?? {})).get(name) ?? 0;

/**
 * What each node did between its oldest summary in `window` and its summary in `latest`. A restart begins a new window.
 * @type {(window: Overview[], latest: Overview) => Activity}
 */
export function activityOf(window, latest) {
  /** @type {Activity} */
  const activity = { nodes: new Map(), stages: new Map(), classes: new Map() };
  for (const { id, summary: now } of latest.members) {
    const first = window.find((overview) => summaryOf(overview, id)?.boot === now?.boot);
    const before = first && summaryOf(first, id);
    if (!now || !first || !before || now.uptime <= before.uptime) continue;
    const rate = (/** @type {number} */ value, earlier = 0) => Math.max(0, value - earlier) / (now.uptime - before.uptime);
    activity.nodes.set(id, { writes: rate(now.writes, before.writes), reads: rate(now.reads, before.reads) });
    for (const { name, latency } of now.stages) {
      const earlier = before.stages.find((stage) => stage.name === name);
      activity.stages.set(name, addCounts(activity.stages.get(name) ?? [], latency.counts, earlier?.latency.counts));
    }
    for (const totals of now.classes) {
      const earlier = before.classes.find(({ name }) => name === totals.name);
      const all = activity.classes.get(totals.name) ?? { commands: 0, failed: 0, refused: 0, latency: [] };
      all.commands += rate(totals.commands, earlier?.commands);
      all.failed += rate(countOf(latest, id, "failed", totals.name), countOf(first, id, "failed", totals.name));
      all.refused += rate(countOf(latest, id, "refused", totals.name), countOf(first, id, "refused", totals.name));
      addCounts(all.latency, totals.latency.counts, earlier?.latency.counts);
      activity.classes.set(totals.name, all);
    }
  }
  return activity;
}

/**
 * The committed entries that a replica has not applied.
 * @type {(overview: Overview, group: Group, id: number) => number | undefined}
 */
export function lagOf(overview, group, id) {
  const replica = (/** @type {number} */ node) => summaryOf(overview, node)?.replicas.find((its) => its.group === group.id);
  const own = group.members.includes(id) ? replica(id) : undefined;
  return own && Math.max(own.applied, ...group.members.map((node) => replica(node)?.commit ?? 0)) - own.applied;
}

/**
 * Only evidence that the serving node holds counts, because a Byzantine peer could claim any.
 * @type {(sample: Sample, member: Member) => NodeState}
 */
export function nodeState({ overview, detection, healing }, { id, summary }) {
  const own = summaryOf(overview, overview.node);
  const suspicion = detection?.suspects.find(({ node }) => node === id);
  if (summary?.is_fenced || own?.evidence.some(([node]) => node === id)) return "compromised";
  if (suspicion?.cause === "unreachable" || (!suspicion && !summary && own?.unlinked.includes(id))) return "unreachable";
  if (healing?.isolated.includes(id)) return "isolated";
  if (suspicion) return "suspect";
  return summary ? "healthy" : "silent";
}

/** @type {(sample: Sample, a: Member, b: Member) => LinkState} */
export function linkState(sample, a, b) {
  const ends = [nodeState(sample, a), nodeState(sample, b)];
  if (ends.includes("unreachable") || a.summary?.unlinked.includes(b.id) || b.summary?.unlinked.includes(a.id)) return "down";
  if (ends.includes("compromised")) return "compromised";
  if (ends.includes("isolated")) return "isolated";
  if (ends.includes("suspect") || sample.detection?.links.some(({ nodes }) => nodes.includes(a.id) && nodes.includes(b.id))) return "suspect";
  return a.summary || b.summary ? "healthy" : "silent";
}
