import { notFound, redirect } from "next/navigation";
import { load } from "../../../load.js";

export const generateStaticParams = () => [{ row: "built" }];

export default async function Page({ params }) {
  const { row } = await params;
  const text = await load(row);
  if (row === "missing") notFound();
  if (row === "moved") redirect("/page/built");
  return `${text} by ${process.env.RENDERER}`;
}
