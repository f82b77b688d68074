import { read } from "../../origin.js";

export const revalidate = 7200;
export const GET = async () => new Response(await read("route"));
