import { cached } from "../../../cached.js";

export const GET = async (_, { params }) => new Response(await cached((await params).row));
