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
