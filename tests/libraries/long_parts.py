"""A page of Next.js goes with the values that it has read from a `Cache`, and with the tags of other caches."""

import re
import unittest

from larder_cache import Cache
from sites import next_project, request, shell, start
from stage import Server, until
from test_manual import file_of

PRICES = """
import Redis from "ioredis";
import { Cache } from "larder-cache";

let client, prices;
export function price(id) {
  prices ??= new Cache((client = new Redis(process.env.LARDER_URL)), "price", { ttl: 600, requestTimeout: 60, tags: (key) => [`product:${key}`] });
  return prices.getOrLoad(id, async () => `${await client.get(`row:${id}`)}`);
}
"""
PAGE = """
import { price } from "../../../prices.js";

export const generateStaticParams = () => [];
async function shown(id) {
  %s
  return `price=${await price(id)};at=${performance.now()};`;
}
export default async function Page({ params }) {
  return <p>{await shown((await params).id)}</p>;
}
"""
FILES = {
    "prices.js": PRICES,
    "app/layout.js": "export default function Layout({ children }) { return <html><body>{children}</body></html>; }",
    "app/direct/[id]/page.js": PAGE % "",
    "app/function/[id]/page.js": PAGE % '"use cache";',
}


class Parts(unittest.TestCase):
    def test_a_page_goes_with_the_key_and_the_tag_of_its_part(self) -> None:
        place, server = next_project() / "parts", Server()
        config = file_of("js", "// next.config.js") + "module.exports.experimental = { useCache: true };"
        handler = file_of("js", "// larder.cjs").replace('"shop")', '"shop", { requestTimeout: 60, holdoff: 3600 })')
        for name, text in {**FILES, "larder.cjs": handler, "next.config.js": config}.items():
            (place / name).parent.mkdir(parents=True, exist_ok=True)
            (place / name).write_text(text)
        shell("../node_modules/.bin/next build", place)
        [port], _ = start("../node_modules/.bin/next start -H 127.0.0.1 -p ", place, [f"redis://127.0.0.1:{server.port}"])
        prices, other = Cache(server.client, "price"), Cache(server.client, "other")
        for kind in ["direct", "function"]:

            def shown(kind: str = kind) -> str:
                return str(re.findall(r"price=\w+;at=[\d.]+;", request(port, f"/{kind}/{kind}")[1])[0])

            for row, invalidate in enumerate([prices.invalidate, prices.invalidate, lambda key: other.invalidate_tags(f"product:{key}")]):
                server.client.set(f"row:{kind}", row)
                invalidate(kind)
                assert shown().startswith(f"price={row};"), (kind, row)
                until(lambda kind=kind: [it for it in server.client.keys(f"shop:*/{kind}/{kind}") if b"\0" not in it])
                assert shown() == shown()
