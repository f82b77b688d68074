import { read } from "../../origin.js";

export const getStaticPaths = () => ({ paths: [], fallback: true });
export const getStaticProps = async ({ params }) => ({ props: { text: await read(params.row) } });

export default function Page({ text = "placeholder" }) {
  return text;
}
