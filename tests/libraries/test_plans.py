"""The tags of rows and tables, without a database. `long_follow.py` compares them with a real one."""

import subprocess
import unittest
import uuid
from concurrent.futures import ThreadPoolExecutor

from larder_cache import Cache, Table, add_tags
from larder_cache._plans import Column, Description, tags_of
from larder_cache._postgres import UNKNOWN
from larder_cache.testing import MemoryClient
from stage import ROOT

ITEMS = Table("shop", "item")
COLUMNS = {"id": Column(int, True), "ref": Column(int, False), "name": Column(str, False)}
ABC = "name=ba7816bf8f01cfea"


def scan(condition: str) -> set[str]:
    node = {"Node Type": "Seq Scan", "Schema": "public", "Relation Name": "item", "Alias": "a", "Filter": condition}
    return {it.rpartition("/")[2] for it in tags_of(node, {("public", "item"): Description(ITEMS, COLUMNS, True)})}


class Tags(unittest.TestCase):
    def test_only_a_condition_that_fixes_a_tagged_column_gives_rows(self) -> None:
        for condition, tags in {
            "(a.id = 7)": "id=7",
            "('-5'::bigint = a.id)": "id=-5",
            "((a.name)::text = 'abc'::text)": ABC,
            "(a.ref = ANY ('{1,NULL,2}'::integer[]))": "ref=1 ref=2",
            "((a.ref = 1) AND (a.plain > 2) AND (a.id = 3))": "id=3",
            "((a.id = 1) OR ((a.name = 'abc'::text) AND (a.plain = 2)))": f"id=1 {ABC}",
            "((a.id = 1) OR (a.plain = 2))": "*",
            "(NOT (a.id = 1))": "*",
            "(b.id = 7)": "*",
            "(a.id = b.ref)": "*",
            "((a.id)::text = '7'::text)": "*",
            "(a.note = 'x AND (a.id = 1) AND y'::text)": "*",
            "CASE WHEN (a.id = 1) THEN true ELSE (a.id = 2) END": "*",
        }.items():
            assert scan(condition) == set(tags.split()), condition

    def test_python_and_node_name_them_alike(self) -> None:
        table, code = Table("my shop", "Täble.x", "e/u"), uuid.UUID(int=0xAB)
        ours = [table.all(), table.row("id", -7), table.row("a=b", "abc"), table.row("code", code), table.row("c" * 200, 1), Table("d", "t" * 200).all()]
        script = f"""const {{ Table }} = require("{ROOT}/clients/node"), table = new Table("my shop", "Täble.x", "e/u");
        console.log(table.all(), table.integer("id", "-07"), table.text("a=b", "abc"), table.uuid("code", "{code.hex.upper()}"), table.integer("c".repeat(200), 1n), new Table("d", "t".repeat(200)).all())"""
        assert subprocess.check_output(["node", "-e", script], text=True).split() == ours
        assert ours[1] == "pg/my%20shop/e%2Fu.Täble%2Ex/id=-7" and ours[4:] == [ours[0], UNKNOWN]

    def test_a_followed_value_is_only_loaded_and_has_a_tag_of_the_follower(self) -> None:
        cache = Cache(client := MemoryClient(), "c", ttl=600, follow=True)
        cache.get_or_load("unseen", str)
        # A load inherits the earlier statements of its thread, where other tests have used a database.
        with ThreadPoolExecutor() as pool:
            pool.submit(cache.get_or_load, "many", lambda _: add_tags(*(ITEMS.row("id", it) for it in range(2000)))).result()
        assert [client.execute_command("CACHE.PEEK", f"c:{it}", "DETAILS", "PLAIN", "WITHTAGS")[1][3] for it in ["unseen", "many"]] == [[UNKNOWN.encode()], [ITEMS.all().encode()]]
        self.assertRaisesRegex(TypeError, "only be loaded", cache.set, "k", 1)
        self.assertRaisesRegex(TypeError, "only be loaded", Cache(client, "d").set, "k", 1, ttl=1, tags=[ITEMS.all()])
        assert cache.wait_for_follower(None) and cache.get("unseen") is None
