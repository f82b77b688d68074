import { updateTag } from "next/cache";
import { createElement } from "react";
import { cached } from "../../../cached.js";

export const generateStaticParams = () => [{ row: "a" }];

async function action() {
  "use server";
  updateTag("a");
}

export default async function Page({ params }) {
  return createElement("form", { action }, `components ${await cached((await params).row)}`);
}
