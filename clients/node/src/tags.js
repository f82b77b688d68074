// The names of tags on the server. Python's library and the Rust crate use the same.
//
// A value has each of its tags in two scopes. That of its own cache is within the rights of every user of that cache, and the shared
// one reaches the other caches. The key of each part is a tag too. The tags of PostgreSQL's rows and tables have no scope.
"use strict";
const { isFollowed, tableTag } = require("./postgres.js");

/** @typedef {readonly string[]} Scopes A cache's own scope, and then the shared one if it has that. */

const TAGS_MAX = 1024;
const NAME_BYTES_MAX = 255;

/** The first segment of a cache's name, or the whole database. @param {string} name */
const sharedScope = (name) => name.slice(0, Math.max(0, name.indexOf(":")));

/** @param {Scopes} scopes @param {readonly string[]} tags */
function scopedTags(scopes, tags) {
  if (!tags.length) return [];
  if (tags.some((tag) => typeof tag !== "string")) throw new TypeError("a tag must be a string");
  const names = [...new Set(scopes.flatMap((scope) => tags.map((tag) => (isFollowed(tag) ? tag : `${scope}:${tag}`))))];
  if (names.some((name) => Buffer.byteLength(name) > NAME_BYTES_MAX)) throw new RangeError("a tag with its scope may have at most 255 bytes");
  return names;
}

/** The whole characters within the length of a tag. @param {string} name */
const start = (name) => (Buffer.byteLength(name) <= NAME_BYTES_MAX ? name : name.slice(0, new TextEncoder().encodeInto(name, new Uint8Array(NAME_BYTES_MAX)).read));

/** A tag that is invalidated with each key or tag that differs from this one only after its last colon. @param {string} name */
function family(name) {
  const text = start(name);
  return text.slice(0, text.lastIndexOf(":") + 1) || text;
}

/** The server cuts a key at a byte, which may lie within a character. @param {string} name */
function tagOfKey(name) {
  const text = start(name);
  return text === name || Buffer.byteLength(text) === NAME_BYTES_MAX ? text : family(name);
}

/** @param {string[]} tags */
const withFamilies = (tags) => [...new Set([...tags, ...tags.map(family)])];

/** Replaces the largest groups of tags with their families, until an entry can hold them. @param {string[]} tags @param {Set<string>} kept */
function fitted(tags, kept) {
  /** @type {Map<string, string[]>} */
  const groups = new Map();
  for (const tag of tags) {
    const name = isFollowed(tag) ? tableTag(tag) : family(tag);
    if (!kept.has(tag) && !groups.get(name)?.push(tag)) groups.set(name, [tag]);
  }
  const left = new Set(tags);
  for (const [name, members] of [...groups].sort((one, other) => other[1].length - one[1].length)) {
    if (left.size <= TAGS_MAX) break;
    for (const tag of members) left.delete(tag);
    left.add(name);
  }
  return [...left];
}

module.exports = { NAME_BYTES_MAX, TAGS_MAX, family, fitted, scopedTags, sharedScope, tagOfKey, withFamilies };
