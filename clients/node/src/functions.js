// Keeps the calls of cached functions from sharing a key. The key comes from code, so it is tried with other arguments.
"use strict";
const { isSet } = require("node:util").types;
const { destructured, isPlain, partsOf, replaced, valueAt } = require("./arguments.js");

/** @typedef {(...args: any) => import("./index.js").Policy & {key: import("./index.js").Key}} Describe */

/** @import { Path } from "./arguments.js" */
/** @typedef {string[]} Shape The fixed texts before, between and after the arguments in a key. */
/**
 * @typedef {object} Registry What is known of the cached functions of one client. Its keys and shapes begin with their caches' prefixes.
 * @property {Map<string, string>} owners The function that has each recent key.
 * @property {Map<string, Shape>} shapes
 */

const OWNERS_MAX = 1000;
/** A marker stands for an argument in a trial key. Digits pass through most conversions, and can also be a number. */
const FIRST_MARKER = 731_905_400;
const MARKER = /7319054(\d\d)/;
const MARKERS_MAX = 100;
const DEPTH_MAX = 2;
/** Each trial builds the whole key again, so a table of rows is tried only at its first ones. */
const JOINED_LISTS_MAX = 8;
const SEPARATORS = /[ -/:-@[-`{-~]/g;
const JOINED = "an item of a list contains the text that joins the items in the key. Use keyOf for the list.";
const RUNS_ON = "an argument contains the text that follows it in the key. Put that argument last, or use another separator.";
const SHIFTS = "an item could be in either of two lists that the key joins. Use keyOf for the lists.";
const MIXED = "an argument is sometimes a number, and sometimes the text of one. Convert it to one type.";
const LOOKS_LIKE_NULL = "the strings 'null' and 'undefined' would share their keys with those values.";
const LOSES_PART = "the key loses a part of an argument, as the text of a Date or of an array does. Use keyOf for it.";
const OVERLAPS = "their key could also be that of another function. Begin each function's key with a text of its own.";

/** @type {WeakMap<object, Registry>} */
const registries = new WeakMap();

/** @param {object} client */
function registryOf(client) {
  const registry = registries.get(client) ?? { owners: new Map(), shapes: new Map() };
  registries.set(client, registry);
  return registry;
}

/** Returns the texts of the arguments with which a key of this shape would have this name. @param {string} name @param {Shape} shape */
function fieldsIn(name, shape) {
  if (shape.length === 1 || !name.startsWith(shape[0])) return name === shape[0] ? [] : undefined;
  const fields = [];
  const last = shape[shape.length - 1];
  let at = shape[0].length;
  for (const text of shape.slice(1, -1)) {
    const found = name.indexOf(text, at);
    if (found < 0) return undefined;
    fields.push(name.slice(at, found));
    at = found + text.length;
  }
  return name.slice(at).endsWith(last) ? [...fields, name.slice(at, name.length - last.length)] : undefined;
}

/** A key that fits several shapes belongs to the one with the most fixed text, and to none in a tie. @param {Shape} shape */
const rank = (shape) => 2 * shape.join("").length + Number(shape.length === 1);

/** Returns a copy with markers for its strings and numbers, which it appends to `leaves`. @param {any} value @param {unknown[]} leaves @returns {any} */
function marked(value, leaves, depth = 0) {
  if (leaves.length >= MARKERS_MAX) return value;
  if (typeof value === "number") return FIRST_MARKER + leaves.push(value) - 1;
  if (typeof value === "string") return `${FIRST_MARKER + leaves.push(value) - 1}`;
  if (depth > DEPTH_MAX) return value;
  if (Array.isArray(value)) return value.map((it) => marked(it, leaves, depth + 1));
  return isPlain(value) ? Object.fromEntries(Object.entries(value).map(([name, it]) => [name, marked(it, leaves, depth + 1)])) : value;
}

/** Whether the key has the default text of an argument, which other values have too. @param {string} key @param {any} value @returns {boolean} */
function losesPartOf(key, value, depth = 0) {
  if (isSet(value)) return losesPartOf(key, [...value]);
  if (isPlain(value)) return depth < DEPTH_MAX && Object.values(value).some((it) => losesPartOf(key, it, depth + 1));
  if (Array.isArray(value)) return value.some((it) => typeof it === "string" && it.includes(",") && key.includes(it)) && key.includes(`${value}`) && !key.includes(JSON.stringify(value));
  return Object.prototype.toString.call(value) === "[object Date]" && value.getMilliseconds() > 0 && key.includes(`${value}`);
}

/** Whether some contents of an object are no properties with a text as their name, as in a Set. @param {any} value */
const isOpaque = (value) => (isPlain(value) ? Object.getOwnPropertySymbols(value).length > 0 : !Array.isArray(value));

/** Values that a key which depends on this one can hardly all map to the same text, even if it rounds or clamps. @param {unknown} value */
function substitutes(value) {
  if (typeof value === "number") return [undefined, 0, -987_654_321, 987_654_321];
  if (typeof value === "string") return [undefined, "", "0", "other"];
  return [undefined, true, false];
}

/** A failure shows that an argument is used. @param {() => {key: unknown}} describe @param {unknown} key */
function keeps(describe, key) {
  try {
    return describe().key === key;
  } catch {
    return false;
  }
}

/** The keys of one cached function. */
class Keys {
  /** The positions of the arguments, and "this", that are known to reach the key or are ignored. @type {Set<number | string>} */
  #covered;
  #readsThis;
  /** The paths of the parameters that the function destructures. */
  #named;
  /** It is unknown if the key needs other arguments than strings. @type {Shape | undefined} */
  #shape;
  /** For each field of the shape, the position of its argument. @type {number[]} */
  #positions = [];
  /** The shapes that may own some of this function's keys, and the number of known shapes when they were chosen. @type {[Shape[], number]} */
  #rivals = [[], 0];
  /** The type in which each argument, or property of one, first had a number or the text of one. @type {Map<string, string>} */
  #numberTypes = new Map();

  /**
   * @param {Function} fn @param {Describe} describe @param {readonly (number | string)[]} ignore
   * @param {object} client @param {string} prefix
   */
  constructor(fn, describe, ignore, client, prefix) {
    this.source = `${fn}`;
    this.name = fn.name || "the function";
    this.describe = describe;
    this.ignore = ignore;
    this.registry = registryOf(client);
    this.prefix = prefix;
    this.#covered = new Set(/\bthis\b/.test(this.source) ? ignore : [...ignore, "this"]);
    this.#readsThis = !this.#covered.has("this");
    this.#named = destructured(this.source);
    // Callers such as `map` pass more arguments than a function takes. Its `length` does not count optional ones.
    const hasOptional = /^[^)]*(=(?!>)|\.\.\.)|\barguments\b|\[native code\]/.test(this.source);
    this.count = hasOptional ? Infinity : fn.length;
    const pieces = this.#try(undefined, marked(Array(describe.length).fill(""), []));
    if (!pieces) return;
    this.#shape = pieces.filter((_, at) => at % 2 === 0).map((it, at) => (at ? it : prefix + it));
    if (this.registry.shapes.size >= OWNERS_MAX) this.registry.shapes.clear();
    this.#positions = pieces.filter((_, at) => at % 2).map(Number);
    this.shapeId = JSON.stringify(this.#shape);
    this.registry.shapes.set(this.shapeId, this.#shape);
  }

  get rank() {
    return rank(this.#shape ?? []);
  }

  /** Returns what `describe` says for the arguments that a key spells out, if it is one of this function's. @param {import("./index.js").Key} key */
  policyFor(key) {
    const fields = this.#shape && fieldsIn(this.prefix + key, this.#shape);
    if (!fields) return undefined;
    /** @type {string[]} */
    const args = [];
    this.#positions.forEach((position, at) => (args[position] = fields[at]));
    try {
      const policy = this.describe(...args);
      return `${policy.key}` === `${key}` ? policy : undefined;
    } catch {
      return undefined;
    }
  }

  /** Returns the fixed texts of the key, with the number of a marker between each two. @param {unknown} self @param {unknown[]} args */
  #try(self, args) {
    try {
      return `${this.describe.apply(self, args).key}`.split(MARKER);
    } catch {
      return undefined;
    }
  }

  /** Whether the key joins a list with a character that one of its items contains. @param {unknown} self @param {unknown[]} args @param {Path} path @param {string} key */
  #joinsAtOwnText(self, args, path, key) {
    /** @type {unknown[]} */
    const list = valueAt(args, path);
    const keepsWith = (/** @type {unknown[]} */ other) => keeps(() => this.describe.apply(self, replaced(args, path, other)), key);
    const separators = new Set(list.flatMap((it) => (typeof it === "string" && it.match(SEPARATORS)) || []));
    const split = (/** @type {string} */ at) => list.flatMap((it) => (typeof it === "string" ? it.split(at) : [it]));
    return [...separators].some((at) => keepsWith(split(at))) && !keepsWith([...list, "other"]);
  }

  /** Whether the key stays when the last item of one list moves to the next. @param {unknown} self @param {unknown[]} args @param {Path} from @param {Path} to @param {string} key */
  #joinsLists(self, args, from, to, key) {
    const [first, second] = [valueAt(args, from), valueAt(args, to)];
    if (!first.length || from.every((it, at) => it === to[at])) return false;
    const keepsWith = (/** @type {unknown[]} */ other) => keeps(() => this.describe.apply(self, replaced(replaced(args, from, first.slice(0, -1)), to, other)), key);
    return keepsWith([first.at(-1), ...second]) && !keepsWith(second);
  }

  /**
   * A key may have the same text for 1 and "1". Then only the type that this process has met first is cached.
   * @param {unknown} self @param {unknown[]} args @param {Path} path @param {string} key
   */
  #hasChangedType(self, args, path, key) {
    const value = valueAt(args, path);
    const twin = typeof value === "number" ? `${value}` : typeof value === "string" && Number(value);
    if (twin === false || `${twin}` !== `${value}`) return false;
    const first = this.#numberTypes.get(`${path}`);
    // The names of properties may come from a request.
    if (!first && this.#numberTypes.size < OWNERS_MAX) this.#numberTypes.set(`${path}`, typeof value);
    const keepsWith = (/** @type {unknown} */ other) => keeps(() => this.describe.apply(self, replaced(args, path, other)), key);
    return Boolean(first) && first !== typeof value && keepsWith(twin) && !keepsWith("other");
  }

  /** Returns the reason why another call could have this key, if there is one. @param {unknown} self @param {unknown[]} args @param {string} key */
  ambiguity(self, args, key) {
    if (args.some((it) => losesPartOf(key, it))) return LOSES_PART;
    const lists = partsOf(args, Array.isArray);
    if (lists.some((path) => this.#joinsAtOwnText(self, args, path, key))) return JOINED;
    if (lists.slice(1, JOINED_LISTS_MAX).some((path, at) => this.#joinsLists(self, args, lists[at], path, key))) return SHIFTS;
    const paths = args.flatMap((/** @type {any} */ it, at) => (isPlain(it) ? Object.keys(it).map((name) => [at, name]) : [[at]]));
    if (paths.some((path) => this.#hasChangedType(self, args, path, key))) return MIXED;
    /** @type {unknown[]} */
    const leaves = [];
    const pieces = this.#try(self, marked(args, leaves))?.map((it, at) => (at % 2 ? `${leaves[Number(it)]}` : it)) ?? [];
    // A key that escapes or hashes its arguments differs from the trial key.
    for (let at = pieces.join("").toLowerCase() === key.toLowerCase() ? 1 : Infinity; at < pieces.length; at += 2) {
      const [value, text] = pieces.slice(at, at + 2);
      if (at + 2 < pieces.length && (value + text).indexOf(text) < value.length) return RUNS_ON;
      if (value === "null" || value === "undefined") return LOOKS_LIKE_NULL;
    }
    const [own, name, { shapes }] = [this.#shape, this.prefix + key, this.registry];
    if (!own || !fieldsIn(name, own)) return undefined;
    if (this.#rivals[1] !== shapes.size) {
      const related = [...shapes].filter(([id, [start]]) => id !== JSON.stringify(own) && (start.startsWith(own[0]) || own[0].startsWith(start)));
      this.#rivals = [related.map(([, it]) => it).filter((it) => rank(it) >= rank(own)), shapes.size];
    }
    return this.#rivals[0].some((it) => fieldsIn(name, it)) ? OVERLAPS : undefined;
  }

  /** @param {unknown} self @param {unknown[]} args @param {import("./index.js").Key} key */
  check(self, args, key) {
    for (let at = 0; at < Math.min(args.length, this.count); at++) {
      if (args[at] === undefined || this.#covered.has(at)) continue;
      const withOther = (/** @type {unknown} */ other) => () => this.describe.apply(self, args.map((it, place) => (place === at ? other : it)));
      this.#cover(at, substitutes(args[at]).every((other) => keeps(withOther(other), key)));
    }
    const keepsWith = (/** @type {Path} */ path, /** @type {unknown} */ other) => keeps(() => this.describe.apply(self, replaced(args, path, other)), key);
    for (const path of this.#named.flatMap((it) => it.paths(args))) {
      const name = path.slice(1).join(".");
      const value = valueAt(args, path);
      if (value === undefined || this.#covered.has(path.join(".")) || this.#ignores(path)) continue;
      this.#cover(name, substitutes(value).every((other) => keepsWith(path, other)), path.join("."));
    }
    for (const path of partsOf(args, isOpaque)) {
      if (this.#ignores(path)) continue;
      const value = valueAt(args, path);
      // JSON.stringify leaves symbols out. It writes any other such value as an empty object, or leaves it out too.
      const isLost = isPlain(value)
        ? keepsWith(path, Object.fromEntries(Object.entries(value))) && !keepsWith(path, { ...value, other: "other" })
        : (keepsWith(path, {}) || keepsWith(path, undefined)) && !keepsWith(path, "other");
      if (isLost) {
        const lost = isPlain(value) ? "the properties that are named by symbols" : `the contents of a ${value.constructor?.name}`;
        throw new TypeError(`the key of ${this.name} loses ${lost}, so a call could get the result of another: build the key with keyOf(...args)`);
      }
    }
    if (self !== undefined && !this.#covered.has("this")) this.#cover("this", keeps(() => this.describe.apply(undefined, args), key));
    const [tag] = args.some((it) => it && typeof it === "object") ? (/\[object \w+\]|%5Bobject(?:\+|%20)\w+%5D/.exec(`${key}`) ?? []) : [];
    if (tag) {
      throw new TypeError(`the key of ${this.name} contains "${tag}", which all such objects share: name the object's fields in it, or use keyOf`);
    }
  }

  /** Objects of different classes may have the same ID. @param {any} self @param {import("./index.js").Key} key */
  claim(self, key) {
    const [name, { owners }] = [this.prefix + key, this.registry];
    const owner = owners.get(name);
    const own = this.#readsThis ? `${this.source}\0${self?.constructor?.name}` : this.source;
    if (owner === own) return;
    if (owner?.startsWith(`${this.source}\0`)) throw new TypeError(`objects of different classes have the same key of ${this.name}: add this.constructor.name to it`);
    if (owner) throw new TypeError(`${this.name} has the same key as another cached function: give each its own text in the key`);
    if (owners.size >= OWNERS_MAX) owners.clear();
    owners.set(name, own);
  }

  /** Whether `ignore` has the position of an argument, or the name of a property on the way to this part of it. @param {Path} path */
  #ignores([position, ...names]) {
    return this.ignore.includes(position) || names.some((_, at) => this.ignore.includes(names.slice(0, at + 1).join(".")));
  }

  /** @param {number | string} input @param {boolean} isOmitted @param {number | string} id */
  #cover(input, isOmitted, id = input) {
    if (isOmitted) {
      const what = typeof input === "string" ? `'${input}'` : `argument ${input}`;
      const cure = `cached(fn, describe, { ignore: ${JSON.stringify([...this.ignore, input])} })`;
      throw new TypeError(`the key of ${this.name} omits ${what}, so a call could get the result of another. If the result does not depend on it, use ${cure}`);
    }
    this.#covered.add(id);
  }
}

module.exports = { Keys };
