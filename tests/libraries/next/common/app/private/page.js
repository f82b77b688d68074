import { cookies } from "next/headers";
import { Suspense, createElement } from "react";
import { load } from "../../load.js";

const Greeting = async () => `user=${(await cookies()).get("user")?.value}; ${await load("private")}`;

export default function Page() {
  return createElement(Suspense, { fallback: "loading" }, createElement(Greeting));
}
