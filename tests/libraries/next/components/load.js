import { cacheLife, cacheTag } from "next/cache";
import { lifetime, read } from "./origin.js";

/** @param {string} row */
export async function load(row) {
  "use cache";
  cacheTag(row);
  cacheLife({ stale: 300, revalidate: lifetime(row), expire: 86_400 });
  return read(row);
}
