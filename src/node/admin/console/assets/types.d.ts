// The JSON of the admin endpoint, as far as the console reads it. Only the type checker uses this file.

export interface Histogram { counts: number[]; sum: number }
export interface ClassTotals { name: string; commands: number; batches: number; failed: number; latency: Histogram }
export interface Summary {
  boot: number; uptime: number; role: string; groups: { led: number; hosted: number }; connections: number; resident_bytes: number;
  unlinked: number[]; is_fenced: boolean; violations: number; warnings: string[]; evidence: [number, string][];
  writes: number; reads: number; stages: { name: string; latency: Histogram }[]; classes: ClassTotals[];
  replicas: { group: number; commit: number; applied: number }[];
}
export interface Member { id: number; summary: Summary | null }
export interface Group {
  id: number; class: string; prefix: string; protocol: string; members: number[]; leader: number | null; is_leaderless: boolean;
}
export interface Partition {
  sides: { nodes: number[]; has_quorum: boolean }[]; cut_links: { from: number; to: number; is_one_way: boolean }[];
  unreachable: number[]; has_quorum: boolean; monitors: string[]; queued_writes: number;
}
export interface Storage { cache_bytes: number; disk_bytes: number; cache_hits: number; cold_reads: number }
export interface ClassUsage {
  name: string; keys: number; bytes: number; quota_bytes: number; partitions: number; fullest_ratio: number; evicts: boolean;
}
export interface NodeUsage { host: string; version: string; disk_free_bytes: number; disk_size_bytes: number; refused: Record<string, number>; failed?: Record<string, number> }
export interface Backup { plan: { alert_ms: number } | null; restorable_ms: number | null; age_ms: number; gaps: [number, number][]; error: string | null; has_lost_objects: boolean; stopped: { restorable_ms: number | null } | null }
export interface Usage { classes: ClassUsage[]; nodes: Record<string, NodeUsage>; backup: Backup; warnings: string[] }
export interface Finding { cause: string | null; class: string | null; is_outage: boolean; text: string }
export interface Health { state: string; summary: string; findings: Finding[] }
export interface Overview {
  health: Health;
  node: number; cluster: string; bounds: number[]; members: Member[]; groups: Group[]; group_count: number; partition: Partition | null;
  operations: string[]; storage: Record<string, Storage | null>; usage: Usage;
}

export interface Suspicion { score: number; cause: string; since: number; explanation: string }
export interface Detection {
  active: boolean;
  suspects: (Suspicion & { node: number })[];
  links: (Suspicion & { nodes: [number, number] })[];
  workers: (Suspicion & { model: string; worker: number })[];
  clients: (Suspicion & { client: number; address: string })[];
  matrix: { observer: number | "external"; peers: { node: number; rtt_ms: number | null }[] }[];
}
export interface Healing {
  mode: string; state: string; isolated: number[]; spares: { id: number }[];
  incidents: { node: number; state: string; restrictions: string[]; text: string }[];
}
export interface AuditEntry { seq: number; time_ms: number; by: number; kind: string; name: string; node: number | null; text: string }

export interface Tolerance { classes: { name: string; protocol: string; voters: number; reachable: number; may_fail: number | null; reduced: boolean }[] }
/** A point has one value for each column. The first is its age in seconds. */
export interface History { columns: string[]; nodes: { id: number; points: (number | null)[][] }[] }

/** The answers of one poll. A route that failed is null. */
export interface Sample { overview: Overview; tolerance: Tolerance | null; detection: Detection | null; healing: Healing | null; audit: { entries: AuditEntry[] } | null }

/** Rates are per second. */
export interface ClassRates { commands: number; failed: number; refused: number; latency: number[] }
export interface Activity {
  nodes: Map<number, { writes: number; reads: number }>;
  stages: Map<string, number[]>;
  classes: Map<string, ClassRates>;
}
export interface Point { at: number; writes: number; reads: number }
export type NodeState = "healthy" | "suspect" | "compromised" | "isolated" | "unreachable" | "silent";
export type LinkState = "healthy" | "suspect" | "compromised" | "isolated" | "down" | "silent";

/** Null is what the user may not ask for. */
export interface Key { name: string; type: string | null; bytes: number | null; is_cut?: boolean }
/** `hidden` says why there is no `value`. The page adds `at`, the time of the answer. */
export interface Details extends Key { ttl_ms?: number | null; value?: string; hidden?: string; at: number }
/** `unsized` counts the keys that `bytes` lacks. */
export interface Totals { keys: number; bytes: number; unsized: number }
/** A string in place of a part is the reason why it is missing. */
export interface DataPage {
  keys?: Omit<Details, "at">[];
  scan?: { prefix: string; cursor: string; keys: Key[] } | string;
  indexes?: { name: string; prefixes: string[]; fields: string[]; documents: number; failures: number; built: number }[] | string;
  slow?: { time_ms: number; microseconds: number; command: string }[] | string;
  errors?: { code: string; count: number }[] | string;
}
export interface Scan {
  query: { user: string; password: string; database: number; prefix: string };
  cursor: string; keys: Key[]; names: Set<string>; totals: Totals; prefixes: Map<string, Totals>;
  /** The position in `keys` of the first row on screen. */
  first: number;
  details: Map<string, Details | undefined>; isDescribing: boolean;
}
