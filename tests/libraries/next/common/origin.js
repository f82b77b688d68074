// Reads a row from the database of long_frameworks.py, past the cache that Next.js adds to `fetch`.
import { get } from "node:http";
import { text } from "node:stream/consumers";

/** @param {string} row @returns {Promise<string>} */
export const read = (row) => new Promise((resolve, reject) => get(`${process.env.ORIGIN}/${row}`, (it) => resolve(text(it))).on("error", reject));
