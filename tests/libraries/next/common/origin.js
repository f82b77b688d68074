// Reads a row from the source of sites.py, past the cache that Next.js adds to `fetch`.
import { get } from "node:http";
import { text } from "node:stream/consumers";

/** @param {string} row @returns {Promise<string>} */
export function read(row) {
  return new Promise((resolve, reject) => {
    get(`${process.env.ORIGIN}/${row}`, (it) => (it.statusCode === 200 ? resolve(text(it)) : reject(new Error("the source is down")))).on("error", reject);
  });
}

/** The seconds for which a row is cached. @param {string} row */
export const lifetime = (row) => (row.startsWith("short") ? 3 : 7200);
