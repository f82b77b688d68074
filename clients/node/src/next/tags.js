// How the tags of Next.js become names on the server, which the other caches of the database share.
"use strict";
const { createHash } = require("node:crypto");
const { RENDER } = require("../loading.js");
const { NAME_BYTES_MAX, TAGS_MAX, fitted, scopedTags } = require("../tags.js");

/** A tag of Next.js that begins like this holds a name that a render has inherited from a `Cache`. */
const INHERITED = "_larder_name:";

/** @param {string} text */
const digest = (text) => createHash("sha256").update(text).digest("hex").slice(0, 32);
/** @param {string} tag */
const isInherited = (tag) => tag.startsWith(INHERITED);
/** Paths and the handler's own tags mean nothing to another site. @param {string} tag */
const isShared = (tag) => !/^(_N_T_|_larder_)/.test(tag);

/** Next.js allows longer tags than the server. @param {import("../tags.js").Scopes} scopes @param {string[]} tags */
const shortened = (scopes, tags) => tags.map((tag) => (scopes.some((scope) => Buffer.byteLength(`${scope}:${tag}`) > NAME_BYTES_MAX) ? digest(tag) : tag));

/** The names under which the server indexes an entry, or undefined if they are too many. @param {import("../tags.js").Scopes} scopes @param {string[]} tags */
function indexed(scopes, tags) {
  const inherited = tags.filter(isInherited).map((tag) => decodeURIComponent(tag.slice(INHERITED.length)));
  const shared = scopedTags(scopes.slice(1), shortened(scopes, tags.filter(isShared)));
  const needed = fitted([...new Set([...inherited, ...shared])], new Set());
  if (needed.length > TAGS_MAX) return undefined;
  // The handler's own revalidations do not depend on the index, which only frees their memory early.
  return [...new Set([...needed, ...scopedTags(scopes.slice(0, 1), shortened(scopes, tags.filter((tag) => !isInherited(tag))))])].slice(0, TAGS_MAX);
}

/** Makes what a render reads from a `Cache` a part of it. @param {import("./internals.js").Internals} internals */
function collectParts(internals) {
  /** @type {any} */ (globalThis)[RENDER] = () => {
    const tags = internals.tagsOfRender();
    if (!tags) return undefined;
    const add = (/** @type {string} */ name) => {
      // Next.js joins a page's tags with commas in a header.
      const tag = INHERITED + encodeURIComponent(`${Buffer.from(name)}`);
      if (!tags.includes(tag)) tags.push(tag);
    };
    return { inherited: { add } };
  };
}

module.exports = { collectParts, digest, indexed, isInherited, isShared, shortened };
