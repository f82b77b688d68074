import { unstable_cache } from "next/cache";
import { read } from "../../../origin.js";

export const dynamicParams = false;
export const generateStaticParams = () => [{ row: "a" }];

export default async function Page({ params }) {
  const { row } = await params;
  await unstable_cache(async () => row, [row], { tags: [row], revalidate: 7200 })();
  return `classic ${await read(row)}`;
}
