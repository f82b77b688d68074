import { cacheLife, cacheTag } from "next/cache";
import { read } from "./origin.js";

/** @param {string} row */
export async function cached(row) {
  "use cache";
  cacheTag(row);
  cacheLife("hours");
  return read(row);
}
