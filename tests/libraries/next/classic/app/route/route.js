import { read } from "../../origin.js";

export const revalidate = 600;
export const GET = async () => new Response(await read("route"));
