import { updateTag } from "next/cache";
import { createElement } from "react";
import { load } from "../../../load.js";

export const generateStaticParams = () => [{ row: "a" }];

async function action() {
  "use server";
  updateTag("a");
}

export default async function Page({ params }) {
  return createElement("form", { action }, `components ${await load((await params).row)}`);
}
