// Looks into the arguments of cached functions: their parts, the parts that a function names, and a text that only equal ones share.
"use strict";
const { createHash } = require("node:crypto");
const { isDate, isMap, isRegExp, isSet } = require("node:util").types;

/** @typedef {(number | string)[]} Path The position of an argument, and the properties that lead to a part of it. */

const DEPTH_MAX = 50;
/** An argument may be a whole request or session, so a call looks at only this many of its parts. */
const VISITS_MAX = 1000;
const TOKENS = /\/\/.*|\/\*[^]*?\*\/|"(?:[^"\\]|\\.)*"|'(?:[^'\\]|\\.)*'|`(?:[^`\\]|\\.)*`|\.\.\.|=>|[\p{ID_Continue}$]+|\S/gu;

/** @param {any} value */
const isPlain = (value) => Object.prototype.toString.call(value) === "[object Object]" && !Object.getPrototypeOf(Object.getPrototypeOf(value) ?? value);

/** Equal objects, sets and maps have the same text, whatever their order is. @param {any} value @param {number} depth @returns {string} */
function describe(value, depth) {
  if (depth > DEPTH_MAX) throw new TypeError("a key cannot contain a value that contains itself");
  if (typeof value === "string") return JSON.stringify(value);
  if (value === null || ["undefined", "boolean", "number"].includes(typeof value)) return Object.is(value, -0) ? "-0" : `${value}`;
  if (typeof value === "bigint") return `${value}n`;
  const each = (/** @type {Iterable<unknown>} */ items) => Array.from(items, (it) => describe(it, depth + 1));
  const type = Object.prototype.toString.call(value).slice("[object ".length, -1);
  if (Array.isArray(value)) return `[${each(value)}]`;
  // The operators of Sequelize are such symbols. Others have no name that all processes share.
  if (typeof value === "symbol" && Symbol.keyFor(value) !== undefined) return `Symbol(${JSON.stringify(Symbol.keyFor(value))})`;
  if (isPlain(value)) return `{${each([...Object.entries(value), ...Object.getOwnPropertySymbols(value).map((it) => [it, value[it]])]).sort()}}`;
  if (isSet(value) || isMap(value) || type === "Headers") return `${type}(${each(value).sort()})`;
  if (isDate(value)) return `Date(${value.getTime()})`;
  if (isRegExp(value) || type === "URL") return `${type}(${JSON.stringify(`${value}`)})`;
  if (type === "Uint8Array") return `Bytes(${Buffer.from(value).toString("hex")})`;
  if (type === "URLSearchParams") {
    // The values of a repeated parameter keep their order.
    const sorted = new URLSearchParams(value);
    sorted.sort();
    return `${type}(${each(sorted)})`;
  }
  throw new TypeError(`a key cannot contain a ${value.constructor?.name ?? type}: pass one of its fields, such as its ID`);
}

/** Its length is fixed and it contains no separator, so it cannot run into its neighbours in a key. @param {unknown[]} values */
const keyOf = (...values) => createHash("sha256").update(describe(values, 0)).digest("hex").slice(0, 32);

/** @param {any} value @param {Path} path @returns {any} */
const valueAt = (value, path) => path.reduce((part, name) => part?.[name], value);

/** Returns a copy with another value at the path. @param {any} value @param {Path} path @param {unknown} other @returns {any} */
function replaced(value, [name, ...rest], other) {
  if (name === undefined) return other;
  const part = { value: replaced(value?.[name], rest, other), enumerable: true, writable: true, configurable: true };
  const copy = Array.isArray(value) ? [...value] : isPlain(value) ? { ...value } : Object.create(Object(value));
  return Object.defineProperty(copy, name, part);
}

/** The paths of the objects and functions within the arguments that pass a test. @param {unknown[]} args @param {(part: any) => boolean} isWanted */
function partsOf(args, isWanted) {
  /** @type {Path[]} */
  const found = [];
  let visits = 0;
  const visit = (/** @type {any} */ value, /** @type {Path} */ path) => {
    for (const [name, part] of Array.isArray(value) ? value.entries() : Object.entries(value)) {
      if (Object(part) !== part || isDate(part) || ++visits > VISITS_MAX || path.length > DEPTH_MAX) continue;
      if (isWanted(part)) found.push([...path, name]);
      if (Array.isArray(part) || isPlain(part)) visit(part, [...path, name]);
    }
  };
  visit(args, []);
  return found;
}

/** Splits the tokens that follow an opening bracket at their commas. @param {string[]} tokens */
function itemsOf(tokens) {
  /** @type {string[][]} */
  const items = [[]];
  let depth = 0;
  for (const token of tokens) {
    if ([")", "]", "}"].includes(token) && depth-- === 0) break;
    if (["(", "[", "{"].includes(token)) depth++;
    if (token === "," && depth === 0) items.push([]);
    else items[items.length - 1].push(token);
  }
  return items;
}

/** @typedef {{paths: (args: unknown[]) => Path[]}} Named A parameter within a pattern. One such as `...rest` has several paths. */

/** @param {string[]} pattern @param {Path} path @returns {Named[]} */
function namedIn([first, ...tokens], path) {
  if (first !== "{" && first !== "[") return path.length > 1 && first ? [{ paths: () => [path] }] : [];
  const items = itemsOf(tokens);
  const names = items.map(([name = ""], at) => (first === "[" ? `${at}` : name.replace(/^["']|["']$/g, "")));
  return items.flatMap((item, at) => {
    if (item[0] === "...") {
      const others = (/** @type {unknown[]} */ args) => Object.keys(valueAt(args, path) ?? {}).filter((it) => !names.slice(0, at).includes(it));
      return [{ paths: (args) => others(args).map((it) => [...path, it]) }];
    }
    // The name of a computed property is unknown.
    if (first === "{" && item[0] === "[") return [];
    return namedIn(first === "{" && item[1] === ":" ? item.slice(2) : item, [...path, names[at]]);
  });
}

/** The parameters that a function destructures, as `id` and `locale` in `({ id, locale }) => ...`. @param {string} source */
function destructured(source) {
  const tokens = (source.match(TOKENS) ?? []).filter((it) => !/^\/[/*]/.test(it));
  const start = tokens.findIndex((it) => it === "(" || it === "=>");
  return tokens[start] === "(" ? itemsOf(tokens.slice(start + 1)).flatMap((it, at) => namedIn(it, [at])) : [];
}

module.exports = { destructured, isPlain, keyOf, partsOf, replaced, valueAt };
