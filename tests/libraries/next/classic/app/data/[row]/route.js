export async function GET(_, { params }) {
  const { row } = await params;
  const response = await fetch(`${process.env.ORIGIN}/${row}`, { next: { tags: [row], revalidate: 600 } });
  return new Response(await response.text());
}
