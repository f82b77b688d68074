import { Suspense, createElement } from "react";
import { cached } from "../../../cached.js";

export const generateStaticParams = () => [{ row: "s" }];

const Row = async ({ params }) => cached((await params).row);

export default function Page({ params }) {
  return createElement(Suspense, { fallback: "loading" }, createElement(Row, { params }));
}
