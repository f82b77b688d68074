// Conversions between values and bytes.
"use strict";

/** @import { Codec, Conversion } from "./index.js" */

const MARK = "$larder";

/** @type {Codec} */
const json = { encode: JSON.stringify, decode: (data) => JSON.parse(data.toString()) };

/** Names a value's type without `instanceof`, which fails across Jest's contexts. @param {any} value @returns {string} */
function typeOf(value) {
  if (value === null || typeof value === "string" || typeof value === "boolean" || Number.isFinite(value)) return "scalar";
  return typeof value === "object" ? (Object.getPrototypeOf(value)?.constructor?.name ?? "Object") : typeof value;
}

/** Names the type of the first part of a value that JSON changes. @param {any} value @returns {string | undefined} */
function changedByJson(value) {
  const type = typeOf(value);
  if (type !== "Array" && type !== "Object") return type === "scalar" ? undefined : type;
  // A property that is left out still reads as undefined.
  for (const item of type === "Array" ? value : Object.values(value).filter((it) => it !== undefined)) {
    const changed = changedByJson(item);
    if (changed) return changed;
  }
  return undefined;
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
  bigint: { encode: String, decode: BigInt },
  number: { encode: String, decode: Number },
  undefined: { encode: () => null, decode: () => undefined },
};

/** @param {Record<string, Conversion>} classes @returns {Codec} */
function typedJson(classes = {}) {
  const conversions = new Map(Object.entries({ ...BUILT_IN, ...classes }));
  const names = Object.keys(classes);

  /** @param {string} type */
  function conversionFor(type) {
    const conversion = conversions.get(type);
    if (!conversion) throw new TypeError(`cannot store a ${type}: convert it, or describe its class to typedJson`);
    return conversion;
  }

  /** @param {any} value @param {(item: any) => unknown} convert */
  function mapItems(value, convert) {
    return Array.isArray(value) ? Array.from(value, convert) : Object.fromEntries(Object.entries(value).map(([key, it]) => [key, convert(it)]));
  }

  /** @param {any} value @returns {unknown} */
  function mark(value) {
    const type = names.find((name) => value instanceof classes[name].type) ?? typeOf(value);
    if (type === "scalar") return value;
    if (type === "Array" || (type === "Object" && !(MARK in value))) return mapItems(value, mark);
    return { [MARK]: type, value: mark(conversionFor(type).encode(value)) };
  }

  /** @param {any} value @returns {unknown} */
  function restore(value) {
    if (value === null || typeof value !== "object") return value;
    return MARK in value ? conversionFor(value[MARK]).decode(restore(value.value)) : mapItems(value, restore);
  }

  return { encode: (value) => json.encode(mark(value)), decode: (data) => restore(json.decode(data)) };
}

module.exports = { changedByJson, json, typedJson };
