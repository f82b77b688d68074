import { Suspense, createElement } from "react";
import { load } from "../../../load.js";

export const generateStaticParams = () => [{ row: "s" }];

const Row = async ({ params }) => load((await params).row);

export default function Page({ params }) {
  return createElement(Suspense, { fallback: "loading" }, createElement(Row, { params }));
}
