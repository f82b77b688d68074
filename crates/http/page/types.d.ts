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
  counted_memory: number | null;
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
  peak: [amount: number, time_s: number] | null;
}

export interface KeyStats {
  hot: Key[];
  big: Key[];
  heavy: Key[];
  hot_slots: [slot: number, rate: number][];
  ranges: [first: number, last: number, rate: number, keys: number, bytes: number][];
  is_scanned: boolean;
}

export interface PrefixRow {
  prefix: string;
  beside?: string[];
  db: number | null;
  depth: number;
  keys: number;
  sampled_keys: number;
  is_counted: boolean;
  lower_bound: boolean;
  bytes: number;
  byte_share: number;
  byte_share_error: number;
  no_ttl_share: number | null;
  idle: { p50_below_seconds: number | null } | null;
  per_second?: { hits: number; misses: number; evictions: number };
  miss_causes?: MissShares;
}

export type MissShares = Record<"expired" | "evicted" | "deleted" | "not_seen" | "unknown", number>;

export interface Prefixes {
  prefixes: PrefixRow[];
  samples: number;
  missing_shards: number;
  is_pending: boolean;
  is_complete: boolean;
  unexplained_bytes: number | null;
}

export interface SlowCommand {
  time_s: number;
  micros: number;
  count: number;
  last_s: number;
  words: (string | null)[];
  client: string | null;
  client_name: string;
}

export interface Highest {
  value: number;
  time_ms: number;
}

export interface BusyClient {
  host: string | null;
  user: string | null;
  name: string | null;
  connections: number;
  bytes_per_second: number;
  most_connections: Highest | null;
  most_bytes: Highest | null;
}

export interface Details {
  run_id: string;
  uptime_s: number | null;
  clients: number | null;
  requests: number | null;
  http_port: number | null;
  has_past: boolean;
  kept: { keys: number; bytes: number; bytes_without_ttl: number; share: number | null };
  memory: { data: number; backlog: number; lagging_replicas: number; connections: number; other: number } | null;
  keys: KeyStats | null;
  slow: SlowCommand[] | null;
  busy_clients: BusyClient[];
  fields: Record<string, string>;
}

export interface TimelineEvent {
  time_ms: number;
  last_ms: number;
  kind: string;
  text: string;
  keys?: number;
  requests?: number;
  repeats: number;
  cause?: { user: string | null; address: string | null; name: string | null };
  nodes: string[];
}

export interface Status {
  time_ms: number;
  node: string;
  user: string;
  survey: Survey;
  has_verdict: boolean;
  notice: string | null;
  denied: string[];
  details: Record<string, Details | undefined>;
  prefixes: Prefixes | null;
  misses: { count: number; shares: MissShares; silent_nodes: number; advice: string } | null;
  events: TimelineEvent[];
  points: Point[];
}

/** The document at /api/keys (src/keys.rs). */
export interface FoundKeys {
  keys: { name: string; locator: string | null; is_exact: boolean }[];
  missing: string[];
  cursor: string | null;
}

export type Text = string | { text: string; is_escaped: boolean; is_cut: boolean };
export type Cell = Text | { omitted_bytes: number };

/** The document at /api/why (src/keys/why.rs). */
export interface Finding {
  key: string;
  lines: string[];
}

/** The document at /api/key (src/keys/value.rs). */
export interface KeyValue {
  kind: string;
  ttl_ms: number | null;
  bytes: number | null;
  length: number | null;
  text: Text | null;
  entry: { stored_ms: number; fresh_until_ms: number; version: string; tags: string[]; absence: string | null } | null;
  columns: string[];
  rows: Cell[][];
  count: number | null;
  order: string | null;
  field_ttls_ms: (number | null)[];
  is_partial: boolean;
  next: string | null;
  notice: string | null;
}

/** The figures of the whole cluster between two samples (src/status/charts.rs). `null` stands for unknown. */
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
  used: number | null;
  limit: number | null;
  connections: number | null;
  received: number | null;
  sent: number | null;
  cpu: number | null;
  keys: number | null;
  /** The number of nodes without a sample, and the addresses of some. */
  lacks: number;
  lacking?: string[];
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
  width: "full" | "half";
  /** The panel draws its own cards, and only screen readers get its title. */
  isBare?: boolean;
  /** The content; `null` hides the panel. */
  render(view: View): Child;
  /** Adds event listeners to the panel's element, once. */
  listen?(element: HTMLElement, redraw: () => void): void;
}
