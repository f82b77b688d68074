// Keeps the last hour for the charts, and turns the counters of successive refreshes into the rates of nodes and users.

/** @import { Details, Point, Status } from "./types" */

const KEPT_MS = 60 * 60_000;
/** The points of two refreshes that are further apart may not meet. */
const GAP_SECONDS = 14;
const USER_PREFIX = "userstat_";

export class History {
  /** @type {Point[]} */
  points = [];
  /** Whether the nodes may know more of the last hour than the page does. */
  lacksPast = true;
  /** @type {Map<string, number>} Requests per second, by node ID. */
  rates = new Map();
  /** @type {Map<string, number>} Requests per second, by user. */
  userRates = new Map();
  /** @type {Status | null} */
  #last = null;

  /** @param {Status} status */
  add(status) {
    const last = this.#last;
    const pairs = last ? comparable(last, status) : [];
    const seconds = (status.time_ms - (last?.time_ms ?? 0)) / 1000;
    const hasReturned = Object.entries(status.details).some(([id, details]) => last?.details[id]?.run_id !== details?.run_id);
    this.lacksPast ||= seconds > GAP_SECONDS || hasReturned;
    this.#last = status;
    this.rates = new Map();
    for (const { id, before, after } of pairs) {
      const requests = growth(before.requests, after.requests);
      if (requests !== null && seconds > 0) this.rates.set(id, requests / seconds);
    }
    this.userRates = seconds > 0 ? ratesByUser(pairs, seconds) : new Map();
    this.points = this.points.filter(({ time }) => time > status.time_ms - KEPT_MS && time < status.time_ms);
    this.fill(status.points);
  }

  /** @param {Point[]} points They replace the points of the same time, unless those were made while more nodes answered. */
  fill(points) {
    const byTime = new Map(this.points.map((point) => [point.time, point]));
    for (const point of points) {
      if (point.lacks <= (byTime.get(point.time)?.lacks ?? Infinity)) byTime.set(point.time, point);
    }
    this.points = [...byTime.values()].sort((a, b) => a.time - b.time);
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
