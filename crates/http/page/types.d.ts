// The document at /api/status (src/status.rs), and what the panels are given. Only the type checker reads this file.

export type Verdict = "healthy" | "at risk" | "down";

export interface ClusterNode {
  id: string;
  address: string;
  zone: string | null;
  role: "primary" | "replica";
  primary: string | null;
  health: "up" | "unready" | "unknown" | "suspected" | "failed";
  error: string | null;
  slots: [number, number][];
  slot_count: number;
  product: string | null;
  keys: number | null;
  used_memory: number | null;
  working_memory: Record<string, number>;
  maxmemory: number | null;
  storage: StorageTier | null;
  full: boolean;
  lag_bytes: number | null;
  keeper: boolean;
  member: boolean | null;
  gate_waits: number | null;
  gate_wait_usec: number | null;
}

export interface StorageTier {
  state: "ok" | "full" | "failing" | "exhausted";
  limit_bytes: number;
  file_bytes: number;
  live_bytes: number;
  cold_keys: number;
  damaged_values: number;
}

export interface Survey {
  verdict: Verdict;
  mode: "cluster" | "standalone";
  backup_age_seconds: number | null;
  findings: { kind: string; verdict: Verdict; text: string }[];
  nodes: ClusterNode[];
  moves: { slots: [number, number][]; from: string; to: string; atomic: boolean }[];
  proxies: Record<string, number>;
}

export interface Key {
  name: string;
  db: number;
  kind: string;
  amount: number;
}

export interface KeyStats {
  hot: Key[];
  big: Key[];
  hot_slots: [slot: number, rate: number][];
  ranges: [first: number, last: number, rate: number, keys: number, bytes: number][];
  is_scanned: boolean;
}

export interface PrefixRow {
  prefix: string;
  db: number | null;
  depth: number;
  keys: number;
  bytes: number;
  byte_share: number;
  byte_share_error: number;
  no_ttl_share: number | null;
  idle: { p50_below_seconds: number | null } | null;
  per_second?: { hits: number; misses: number; evictions: number };
}

export interface Prefixes {
  prefixes: PrefixRow[];
  samples: number;
  missing_shards: number;
  is_pending: boolean;
}

export interface SlowCommand {
  time_s: number;
  micros: number;
  words: (string | null)[];
  client: string;
  client_name: string;
}

export interface Details {
  run_id: string;
  clients: number | null;
  hits: number | null;
  misses: number | null;
  requests: number | null;
  evictions: number | null;
  errors: number | null;
  oom_errors: number;
  kept: { keys: number; bytes: number; bytes_without_ttl: number; share: number | null };
  latency: Record<string, number> | null;
  keys: KeyStats | null;
  slow: SlowCommand[];
  fields: Record<string, string>;
}

export interface TimelineEvent {
  time_ms: number;
  kind: "failover" | "move" | "failure" | "recovery" | "change";
  text: string;
}

export interface Status {
  time_ms: number;
  node: string;
  survey: Survey;
  has_verdict: boolean;
  notice: string | null;
  denied: string[];
  details: Record<string, Details | undefined>;
  prefixes: Prefixes | null;
  events: TimelineEvent[];
}

/** The document at /api/keys (src/keys.rs). */
export interface FoundKeys {
  keys: { name: string; is_cut: boolean }[];
  cursor: string | null;
}

/** The document at /api/key (src/keys/value.rs). */
export interface KeyValue {
  kind: string;
  ttl_ms: number | null;
  bytes: number | null;
  length: number | null;
  text: string | null;
  columns: string[];
  rows: string[][];
  is_partial: boolean;
  notice: string | null;
}

/** The figures of the whole cluster between two refreshes, or two samples (/api/history). `null` stands for unknown. */
export interface Point {
  time: number;
  requests: number | null;
  hitRatio: number | null;
  p50: number | null;
  p99: number | null;
  memory: number | null;
  lag: number | null;
  evictions: number | null;
  errors: number | null;
  oomErrors: number | null;
  /** The addresses of the replicas that became primaries. */
  promoted?: string[];
}

export interface Shard {
  name: string;
  color: string;
  slots: [number, number][];
  slotCount: number;
  nodes: ClusterNode[];
}

export interface View {
  status: Status;
  points: Point[];
  /** Requests per second, by node ID. */
  rates: Map<string, number>;
  /** Requests per second, by user. */
  userRates: Map<string, number>;
  shards: Shard[];
}

export type Child = Node | string | null | false | Child[];

export interface Panel {
  id: string;
  title: string;
  /** The share of a wide screen. */
  width: "full" | "two-thirds" | "half" | "third";
  /** The panel draws its own cards, and only screen readers get its title. */
  isBare?: boolean;
  /** The content; `null` hides the panel. */
  render(view: View): Child;
  /** Adds event listeners to the panel's element, once. */
  listen?(element: HTMLElement, redraw: () => void): void;
}
