import { read } from "../../origin.js";

export const getStaticPaths = () => ({ paths: ["/old/b", "/old/missing"], fallback: false });

export async function getStaticProps({ params }) {
  const text = await read(params.row);
  return text.startsWith("missing=0;") ? { notFound: true } : { props: { text } };
}

export default function Page({ text }) {
  return text;
}
