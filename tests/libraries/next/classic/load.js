import { lifetime } from "./origin.js";

/** @param {string} row */
export async function load(row) {
  const response = await fetch(`${process.env.ORIGIN}/${row}`, { next: { tags: [row], revalidate: lifetime(row) } });
  if (!response.ok) throw new Error("the source is down");
  return response.text();
}
