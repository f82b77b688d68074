import { load } from "../../../load.js";

export const GET = async (_, { params }) => new Response(await load((await params).row));
