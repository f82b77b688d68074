import { NextResponse } from "next/server";

export const proxy = (request) => NextResponse.rewrite(new URL("/page/built", request.url));
export const config = { matcher: "/rewritten" };
