import { revalidatePath, revalidateTag } from "next/cache";

export function GET({ nextUrl: { searchParams } }) {
  if (searchParams.has("tag")) revalidateTag(searchParams.get("tag"), searchParams.get("profile") ?? { expire: 0 });
  else revalidatePath(searchParams.get("path"));
  return new Response();
}
