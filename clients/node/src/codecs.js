// Conversions between values and bytes.
//
// A value that JSON keeps is plain JSON. In any other, `{"$larder": type, "value": ...}` stands for each part that JSON would change, and
// the text follows a prefix that is no JSON. A reader that does not know the format therefore has a miss. _codecs.py has the same format.
"use strict";
const { isDate, isMap, isSet } = require("node:util").types;

/** @import { Codec, Conversion } from "./index.js" */

const MARK = "$larder";
const TYPED = "\0typed";
/** Each of these is slower than the one before, and runs only if that has found something. Spelled out, the digits let a search skip ahead. */
const MANY_DIGITS = new RegExp("\\d".repeat(16));
const LONG_INTEGER = new RegExp(`[^.\\d]${MANY_DIGITS.source}`);
const TOKENS = /"[^"\\]*(?:\\.[^"\\]*)*"|\d[\d.eE+-]*/g;

/** JSON writes a large integer with other digits than it has, and other languages read those exactly. @param {number} value */
const isKeptByJson = (value) => (Math.abs(value) < 2 ** 53 ? !Object.is(value, -0) : Math.abs(value) >= 1e21 || `${BigInt(value)}` === `${value}`);

/** Names a value's type without `instanceof`, which fails across Jest's contexts. @param {any} value @returns {string} */
function typeOf(value) {
  if (value === null || typeof value === "string" || typeof value === "boolean" || (Number.isFinite(value) && isKeptByJson(value))) return "scalar";
  if (typeof value !== "object") return typeof value;
  const prototype = Object.getPrototypeOf(value);
  if (!prototype) return "dictionary";
  return Object.hasOwn(prototype, "constructor") ? prototype.constructor.name : "derived object";
}

/** The built-in type as which an object of another class is stored, if that loses none of its data. @param {any} value @param {string} type */
function baseOf(value, type) {
  // postgres.js returns its rows in a subclass.
  if (Array.isArray(value)) return "Array";
  // pg returns an interval in this class, whose fields are all of its data.
  if (type === "PostgresInterval") return "Object";
  if (Buffer.isBuffer(value)) return "Buffer";
  const base = isDate(value) ? "Date" : isMap(value) ? "Map" : isSet(value) ? "Set" : undefined;
  return base && !Object.keys(value).length ? base : type;
}

/** Whether JSON keeps a value. Finding that out is much faster than making a marked copy. @param {any} value @returns {boolean} */
function isPlain(value) {
  const type = typeof value === "string" ? "scalar" : typeOf(value);
  if (type !== "Array" && type !== "Object") return type === "scalar";
  return !hasMoreThanItems(value) && !(MARK in value) && (type === "Array" ? value : Object.values(value)).every(isPlain);
}

/** @param {any} value @param {string} type */
function refusal(value, type) {
  const hasClass = typeof value === "object" && /^[\w$]+$/.test(type);
  const codec = hasClass ? `, or give the cache codec: typedJson({ ${type}: { type: ${type}, encode, decode } })` : "";
  const cure = type === "Result" && Array.isArray(value.rows) ? "return its rows" : `convert it to a built-in type such as a plain object${codec}`;
  return new TypeError(`cannot store a ${type || "class without a name"} so that it comes back unchanged: ${cure}`);
}

/** @param {object} value */
const isMarker = (value) => MARK in value && "value" in value && Object.keys(value).length === 2;

/** Whether an object has properties that its items do not cover, or an array has holes. @param {any} value */
function hasMoreThanItems(value) {
  const hasSymbols = Object.getOwnPropertySymbols(value).some((it) => Object.prototype.propertyIsEnumerable.call(value, it));
  return hasSymbols || (Array.isArray(value) && Object.keys(value).length !== value.length);
}

/** @type {Record<string, Omit<Conversion, "type">>} */
const BUILT_IN = {
  Date: { encode: (it) => it.getTime(), decode: (it) => new Date(it) },
  Set: { encode: (it) => [...it], decode: (it) => new Set(it) },
  Map: { encode: (it) => [...it], decode: (it) => new Map(it) },
  Buffer: { encode: (it) => it.toString("base64"), decode: (it) => Buffer.from(it, "base64") },
  Uint8Array: { encode: (it) => Buffer.from(it), decode: (it) => new Uint8Array(it) },
  URL: { encode: String, decode: (it) => new URL(it) },
  Object: { encode: Object.entries, decode: Object.fromEntries },
  dictionary: { encode: Object.entries, decode: (it) => Object.setPrototypeOf(Object.fromEntries(it), null) },
  bigint: { encode: String, decode: BigInt },
  number: { encode: (it) => (Object.is(it, -0) ? "-0" : `${it}`), decode: Number },
  undefined: { encode: () => null, decode: () => undefined },
};

/** A Date has neither microseconds nor a time without a zone. @param {string} text */
function readDatetime(text) {
  const [, moment, offset] = /^(.{19}(?:\.\d{3}(?=000))?)(?:000)?([+-]\d\d:\d\d)(?: |$)/.exec(text) ?? [];
  if (!moment) throw new RangeError("a Date cannot represent this time");
  return new Date(moment + offset);
}

/** The types of the Python library that JavaScript can represent. @type {Record<string, (stored: any) => unknown>} */
const FROM_PYTHON = {
  datetime: readDatetime,
  tuple: (it) => it,
  set: BUILT_IN.Set.decode,
  frozenset: BUILT_IN.Set.decode,
  dict: BUILT_IN.Map.decode,
  OrderedDict: BUILT_IN.Map.decode,
  bytes: BUILT_IN.Buffer.decode,
  bytearray: BUILT_IN.Buffer.decode,
  memoryview: BUILT_IN.Buffer.decode,
  int: BigInt,
  float: Number,
};

/** Refuses an integer of another language that a number would round. @param {string} text */
function parse(text) {
  if (!MANY_DIGITS.test(text) || !(LONG_INTEGER.test(text) || /^\d/.test(text))) return JSON.parse(text);
  for (const [token] of text.matchAll(TOKENS)) {
    if (/^\d{16,}$/.test(token) && `${Number(token)}` !== token) throw new RangeError("a number cannot represent this integer");
  }
  return JSON.parse(text);
}

/** @param {any} value @param {(item: any) => unknown} convert */
function mapItems(value, convert) {
  return Array.isArray(value) ? Array.from(value, (it) => convert(it)) : Object.fromEntries(Object.entries(value).map(([key, it]) => [key, convert(it)]));
}

/** @param {any} value @param {(type: string) => ((stored: any) => unknown) | undefined} readerOf @returns {unknown} */
function restore(value, readerOf) {
  if (value === null || typeof value !== "object") return value;
  if (!isMarker(value)) return mapItems(value, (it) => restore(it, readerOf));
  const read = readerOf(value[MARK]);
  if (!read) throw new TypeError("the value has a type that this codec cannot represent");
  return read(restore(value.value, readerOf));
}

/**
 * `typedJson` has also stored markers without the prefix. To the default codec, such a marker may as well be plain data, so it is a miss.
 * @param {Record<string, Conversion>} classes @param {boolean} needsPrefix @returns {Codec}
 */
function codecFor(classes, needsPrefix) {
  const conversions = new Map(Object.entries({ ...BUILT_IN, ...classes }));
  const readers = new Map(Object.entries(FROM_PYTHON));
  for (const [type, conversion] of conversions) readers.set(type, (it) => conversion.decode(it));
  const names = Object.keys(classes);

  /** @param {any} value @param {Set<string>} types @returns {unknown} */
  function mark(value, types) {
    let type = names.find((name) => value instanceof classes[name].type) ?? typeOf(value);
    if (type === "scalar") return value;
    if (!conversions.has(type)) type = baseOf(value, type);
    const hasItems = type === "Array" || type === "Object";
    if (hasItems && hasMoreThanItems(value)) throw new TypeError("cannot store symbols as keys, or an array with holes or properties: copy the items");
    if (hasItems && !isMarker(value)) return mapItems(value, (it) => mark(it, types));
    const conversion = conversions.get(type);
    if (!conversion) throw refusal(value, type);
    types.add(type);
    return { [MARK]: type, value: mark(conversion.encode(value), types) };
  }

  return {
    encode(value) {
      if (!names.length && isPlain(value)) return JSON.stringify(value);
      const types = new Set();
      const text = JSON.stringify(mark(value, types));
      return types.size ? TYPED + text : text;
    },
    decode(data) {
      const text = data.toString();
      if (data[0] === 0 && text.startsWith(TYPED)) return restore(JSON.parse(text.slice(TYPED.length)), (type) => readers.get(type));
      return text.includes("$") && text.includes(MARK) ? restore(parse(text), (type) => (needsPrefix ? undefined : readers.get(type))) : parse(text);
    },
  };
}

/** @param {Record<string, Conversion>} classes */
const typedJson = (classes = {}) => codecFor(classes, false);

module.exports = { defaultCodec: codecFor({}, true), typedJson };
