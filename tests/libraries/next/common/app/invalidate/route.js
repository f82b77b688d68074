import { revalidatePath, revalidateTag } from "next/cache";

export function GET({ nextUrl: { searchParams } }) {
  if (searchParams.has("tag")) revalidateTag(searchParams.get("tag"), "max");
  else revalidatePath(searchParams.get("path"));
  return new Response();
}
