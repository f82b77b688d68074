// The tags that `larder follow` invalidates. Python's library and the Rust crate name them alike.
"use strict";
const { createHash } = require("node:crypto");

/** The server knows no longer name. */
const NAME_BYTES_MAX = 200;
/** No follower knows this tag, so its entries live only for the server's bound. */
const UNKNOWN = "pg/?/?";

/** @param {string} tag */
const isFollowed = (tag) => tag.startsWith("pg/");
/** @param {string} identifier */
const quoted = (identifier) => identifier.replace(/[^\w\-\u0080-\uffff]/g, (it) => `%${it.charCodeAt(0).toString(16).toUpperCase().padStart(2, "0")}`);
/** @param {string} database */
const sourceOf = (database) => `pg/${quoted(database)}`;
/** The tag that is invalidated with all rows of a tag's table. @param {string} tag */
const tableTag = (tag) => (tag.includes("=") ? `${tag.slice(0, tag.lastIndexOf("/"))}/*` : tag);

/** Drivers return UUIDs and large integers as strings, so each type of column has a method of its own. */
class Table {
  #prefix;

  /** @param {string} database @param {string} name */
  constructor(database, name, schema = "public") {
    this.#prefix = `${sourceOf(database)}/${quoted(schema)}.${quoted(name)}/`;
  }

  all() {
    return Buffer.byteLength(this.#prefix) < NAME_BYTES_MAX ? `${this.#prefix}*` : UNKNOWN;
  }

  /** @param {string} column @param {number | bigint | string} value */
  integer(column, value) {
    if (typeof value === "number" ? !Number.isSafeInteger(value) : !/^[+-]?\d+$/.test(`${value}`)) throw new TypeError(`the value of '${column}' is no exact integer`);
    return this.#row(column, `${BigInt(value)}`);
  }

  /** @param {string} column @param {string} value */
  uuid(column, value) {
    const groups = /^([\da-f]{8})([\da-f]{4})([\da-f]{4})([\da-f]{4})([\da-f]{12})$/.exec(`${value}`.toLowerCase().replace(/[-{}]/g, ""));
    if (!groups) throw new TypeError(`the value of '${column}' is no UUID`);
    return this.#row(column, groups.slice(1).join("-"));
  }

  /** @param {string} column @param {string} value */
  text(column, value) {
    if (typeof value !== "string") throw new TypeError(`the value of '${column}' is no string`);
    return this.#row(column, createHash("sha256").update(value).digest("hex").slice(0, 16));
  }

  /** @param {string} column @param {string} text */
  #row(column, text) {
    const name = this.#prefix + quoted(column);
    return Buffer.byteLength(name) <= NAME_BYTES_MAX ? `${name}=${text}` : this.all();
  }
}

module.exports = { Table, isFollowed, sourceOf, tableTag };
