// Turns the counters of successive refreshes into rates, and keeps the last hour for the charts.

/** @import { Details, Point, Status, TimelineEvent } from "./types" */

const KEPT_MS = 60 * 60_000;
/** Between refreshes that are further apart, the samples of the nodes show more. */
const GAP_SECONDS = 12;
/** The samples of the nodes show a change of role within this time. */
const SAMPLE_DELAY_MS = 6000;
const USER_PREFIX = "userstat_";

export class History {
  /** @type {Point[]} */
  points = [];
  /** Whether the page has not watched some part of the last hour. */
  lacksPast = true;
  /** @type {Map<string, number>} Requests per second, by node ID. */
  rates = new Map();
  /** @type {Map<string, number>} Requests per second, by user. */
  userRates = new Map();
  /** @type {Status | null} */
  #last = null;

  /** @param {Status} status */
  add(status) {
    const pairs = this.#last ? comparable(this.#last, status) : [];
    const seconds = (status.time_ms - (this.#last?.time_ms ?? 0)) / 1000;
    // A node that has just started may have missed a failover.
    const started = status.events.at(-1)?.time_ms ?? 0;
    this.lacksPast ||= (this.#last?.time_ms ?? 0) < started + SAMPLE_DELAY_MS;
    this.#last = status;
    this.lacksPast ||= seconds > GAP_SECONDS;
    this.rates = new Map();
    for (const { id, before, after } of pairs) {
      const requests = growth(before.requests, after.requests);
      if (requests !== null && seconds > 0) this.rates.set(id, requests / seconds);
    }
    this.userRates = seconds > 0 ? ratesByUser(pairs, seconds) : new Map();
    const hits = sum(pairs.map(({ before, after }) => growth(before.hits, after.hits))) ?? 0;
    const misses = sum(pairs.map(({ before, after }) => growth(before.misses, after.misses))) ?? 0;
    const rateOf = (/** @type {"evictions" | "errors" | "oom_errors"} */ counter) => {
      const added = sum(pairs.map(({ before, after }) => growth(before[counter], after[counter])));
      return added !== null && seconds > 0 ? added / seconds : null;
    };
    const { nodes } = status.survey;
    const lags = nodes.flatMap((node) => node.lag_bytes ?? []);
    const latencies = latencyGrowth(pairs);
    this.points = this.points.filter(({ time }) => time > status.time_ms - KEPT_MS && time < status.time_ms);
    this.points.push({
      time: status.time_ms,
      requests: sum([...this.rates.values()]),
      hitRatio: hits + misses > 0 ? hits / (hits + misses) : null,
      p50: percentile(latencies, 0.5),
      p99: percentile(latencies, 0.99),
      memory: sum(nodes.map((node) => node.used_memory)),
      lag: lags.length > 0 ? Math.max(...lags) : null,
      evictions: rateOf("evictions"),
      errors: rateOf("errors"),
      oomErrors: rateOf("oom_errors"),
    });
  }

  /** @param {Point[]} past The sums of the nodes' own samples, which replace the points of the same time. */
  fill(past) {
    this.lacksPast = false;
    if (past.length === 0) return;
    const [first, last] = [past[0].time, past[past.length - 1].time];
    const own = this.points.filter((point) => point.requests !== null);
    this.points = [...own.filter(({ time }) => time < first), ...past, ...own.filter(({ time }) => time > last)];
  }

  /**
   * A node's timeline, with the failovers that only the samples show, such as the one that its own crash caused.
   * @param {TimelineEvent[]} events
   * @returns {TimelineEvent[]}
   */
  withFailovers(events) {
    const started = events.at(-1)?.time_ms;
    if (started === undefined) return events;
    const isKnown = (/** @type {number} */ time) => events.some((event) => event.kind === "failover" && Math.abs(event.time_ms - time) < SAMPLE_DELAY_MS);
    /** @type {TimelineEvent[]} */
    const missed = this.points
      .filter(({ time, promoted }) => promoted && time < started + SAMPLE_DELAY_MS && !isKnown(time))
      .flatMap(({ time, promoted = [] }) => promoted.map((node) => ({ time_ms: time, kind: "failover", text: `${node} became a primary.` })));
    return [...events, ...missed].sort((a, b) => b.time_ms - a.time_ms);
  }
}

/**
 * The sum of the known values; `null` if there is none.
 * @param {(number | null | undefined)[]} values
 */
export function sum(values) {
  const known = values.flatMap((value) => value ?? []);
  return known.length > 0 ? known.reduce((total, value) => total + value) : null;
}

/**
 * The figures of INFO userstats on one node, by user.
 * @param {Details | undefined} details
 * @returns {Map<string, Record<string, number>>}
 */
export function usersOf(details) {
  const lines = Object.entries(details?.fields ?? {}).filter(([name]) => name.startsWith(USER_PREFIX));
  return new Map(lines.map(([name, line]) => {
    const figures = line.split(",").map((part) => part.split("=")).map(([figure, value]) => [figure, Number(value)]);
    return [name.slice(USER_PREFIX.length), Object.fromEntries(figures)];
  }));
}

/**
 * @param {{ before: Details, after: Details }[]} pairs
 * @param {number} seconds
 */
function ratesByUser(pairs, seconds) {
  /** @type {Map<string, number>} */
  const rates = new Map();
  for (const { before, after } of pairs) {
    const earlier = usersOf(before);
    for (const [name, { requests }] of usersOf(after)) {
      const added = growth(earlier.get(name)?.requests ?? null, requests);
      if (added !== null) rates.set(name, (rates.get(name) ?? 0) + added / seconds);
    }
  }
  return rates;
}

/**
 * The nodes whose counters can be compared. A restart resets them, and a replica counts other commands than a primary.
 * @param {Status} old
 * @param {Status} now
 */
function comparable(old, now) {
  const roles = new Map(old.survey.nodes.map((node) => [node.id, node.role]));
  return now.survey.nodes.flatMap(({ id, role }) => {
    const [before, after] = [old.details[id], now.details[id]];
    return before && after && before.run_id === after.run_id && roles.get(id) === role ? [{ id, before, after }] : [];
  });
}

/**
 * @param {number | null} before
 * @param {number | null} after
 */
function growth(before, after) {
  return before === null || after === null || after < before ? null : after - before;
}

/**
 * The new requests of all nodes by the upper bound of their run time, in ascending order.
 * @param {{ before: Details, after: Details }[]} pairs
 */
function latencyGrowth(pairs) {
  /** @type {Map<number, number>} */
  const buckets = new Map();
  for (const { before, after } of pairs) {
    if (!before.latency || !after.latency) continue;
    for (const [bound, calls] of Object.entries(after.latency)) {
      const added = growth(before.latency[bound] ?? 0, calls) ?? 0;
      buckets.set(Number(bound), (buckets.get(Number(bound)) ?? 0) + added);
    }
  }
  return [...buckets].sort(([a], [b]) => a - b);
}

/**
 * Interpolates within a bucket, which reaches from half of its bound to its bound.
 * @param {[bound: number, calls: number][]} buckets
 * @param {number} share
 */
function percentile(buckets, share) {
  let rest = share * (sum(buckets.map(([, calls]) => calls)) ?? 0);
  for (const [bound, calls] of buckets) {
    if (calls > 0 && rest <= calls) return (bound / 2) * (1 + rest / calls);
    rest -= calls;
  }
  return null;
}
