// Numbers and times as people read them. An unknown value is a dash.

/** @typedef {(value: number | null | undefined) => string} Format */

/**
 * Three significant digits and a unit.
 * @param {number} step The factor between two units.
 * @param {string[]} units
 * @returns {Format}
 */
function scaled(step, units) {
  return (value) => {
    if (value === null || value === undefined) return "–";
    let at = 0;
    for (; value >= 999.5 && at < units.length - 1; at += 1) value /= step;
    const digits = value >= 100 ? 0 : value >= 10 || at === 0 ? 1 : 2;
    return `${Number(value.toFixed(digits))}${units[at]}`;
  };
}

export const count = scaled(1000, ["", "k", "M", "G"]);
export const bytes = scaled(1024, [" B", " KiB", " MiB", " GiB", " TiB"]);
export const micros = scaled(1000, [" µs", " ms", " s"]);

/** @type {Format} */
export const rate = (value) => (value === null || value === undefined ? "–" : `${count(value >= 10 ? Math.round(value) : value)}/s`);

/** @type {Format} */
export const percent = (share) => (share === null || share === undefined ? "–" : `${Number((share * 100).toFixed(1))}%`);

/**
 * A number with its noun, such as `3 shards`.
 * @param {number} number
 * @param {string} noun
 */
export function plural(number, noun) {
  return `${number.toLocaleString("en")} ${noun}${number === 1 ? "" : "s"}`;
}

/**
 * The local time of day, with the date unless it is today.
 * @param {number} unixMs
 */
export function time(unixMs) {
  const date = new Date(unixMs);
  if (Number.isNaN(date.getTime())) return "the far future";
  const clock = date.toLocaleTimeString("en-GB");
  const isToday = date.toDateString() === new Date().toDateString();
  return isToday ? clock : `${date.toLocaleDateString("en-GB", { day: "numeric", month: "short" })} ${clock}`;
}

/**
 * Ranges of slots. A long list is cut short.
 * @param {[number, number][]} ranges
 */
export function slotRanges(ranges) {
  const texts = ranges.slice(0, 2).map(([first, last]) => (first === last ? `${first}` : `${first}–${last}`));
  return texts.join(", ") + (ranges.length > 2 ? ` and ${ranges.length - 2} more` : "");
}

/**
 * An age in its largest sensible unit.
 * @param {number} seconds
 */
export function age(seconds) {
  /** @type {[number, string][]} */
  const units = [[86_400, "d"], [3600, "h"], [60, "min"]];
  const [size, unit] = units.find(([length]) => seconds >= 2 * length) ?? [1, "s"];
  return `${Math.floor(seconds / size)} ${unit}`;
}

/** @type {Format} */
export const bandwidth = (value) => (value === null || value === undefined ? "–" : `${bytes(value)}/s`);

/**
 * A length of time in up to three units.
 * @param {number} ms
 */
export function duration(ms) {
  if (ms < 1000) return `${Math.round(ms)} ms`;
  const seconds = Math.floor(ms / 1000);
  const parts = [`${Math.floor(seconds / 86_400)} d`, `${Math.floor(seconds / 3600) % 24} h`, `${Math.floor(seconds / 60) % 60} min`, `${seconds % 60} s`];
  return parts.slice(parts.findIndex((part) => !part.startsWith("0"))).slice(0, 3).join(" ");
}

/**
 * A list of names. A long one is cut short.
 * @param {string[]} names
 */
export function some(names, total = names.length) {
  const shown = names.slice(0, 3);
  return shown.join(", ") + (total > shown.length ? ` and ${total - shown.length} more` : "");
}

/**
 * A name or a prefix as it is shown and copied. Its backslashes stay doubled only if it has other escapes. The search and `larder why`
 * read both forms.
 * @param {string} name
 */
export function keyName(name) {
  return name.replace(/\\[\\*]/g, "").includes("\\") ? name : name.replaceAll("\\\\", "\\");
}

/**
 * Replaces the times in a node's sentence by local ones.
 * @param {string} sentence
 */
export function withLocalTimes(sentence) {
  return sentence.replace(/(\d{4}-\d\d-\d\d) (\d\d:\d\d:\d\d) UTC/g, (_, day, clock) => time(Date.parse(`${day}T${clock}Z`)));
}

/** @type {Record<string, string | undefined>} */
const TYPES = { "ReJSON-RL": "JSON", "MBbloom--": "Bloom filter", bloomfltr: "Bloom filter", zset: "sorted set" };

/** @param {string} kind The reply to TYPE. */
export function typeName(kind) {
  return TYPES[kind] ?? kind;
}
