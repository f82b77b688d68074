"""The clients in memory answer seeded commands as the server does. The scenes of the other files run on them too."""

import json
import random
import subprocess
import time
import unittest
from collections.abc import Callable
from typing import Any

from larder_cache.testing import MemoryClient
from stage import ROOT, Server

KEYS = ["a", "b", "ab", "é", "[a]", "a-"]
PATTERNS = ["*", "a*", "?", "??", "[ab]", "[^a]", "[c-a]*", r"\[a\]", r"[\]a]*", "*b", "a[", "[]", "*[-]"]
# The server's TTLs do not end during the test. A TTL of 1 ms has ended, because each command waits for longer.
LONG = 3_000_000
NODE = f"""
const client = new (require({json.dumps(str(ROOT / "clients/node/src/testing.js"))}).MemoryClient)();
require("node:readline").createInterface({{ input: process.stdin }}).on("line", async (line) => {{
  client.advance(0.002);
  const reply = await client.sendCommand(JSON.parse(line));
  console.log(JSON.stringify(reply, (_, it) => (it?.type === "Buffer" ? String(Buffer.from(it)) : it)));
}});"""


def command(draw: random.Random, tokens: dict[str, list[str]]) -> list[object]:
    key, tags = draw.choice(KEYS), draw.sample(["t", "u", "TTL", "a"], draw.randrange(3))
    token = draw.choice(tokens[key][-2:])
    times = draw.choice([["TTL", LONG], ["TTL", 1], ["TTL", 1, "STALE", LONG]])
    rest = [*times, *draw.choice([[], ["ABSENT"]]), *(["TAGS", len(tags), *tags] if tags else [])]
    return draw.choice([
        *(["CACHE.GET", key, "LEASE", *it] for it in [[LONG], [LONG], [0], [1], [LONG, "SHARE", 0], [LONG, "SHARE", LONG]]),
        ["CACHE.GET", key, "LEASE", LONG, "DETAILS", "LZ4", *draw.choice([[], ["WITHTAGS"]])],
        *[["CACHE.SET", key, draw.randrange(100), "TOKEN", token, *rest]] * 3,
        ["CACHE.SET", key, draw.randrange(100), *rest],
        ["CACHE.EXTEND", key, token, LONG],
        ["CACHE.RELEASE", key, token],
        ["CACHE.GET", key, "LEASE", LONG, "FORCE"],
        ["CACHE.PEEK", key, *draw.choice([[], ["DETAILS", "LZ4", "WITHTAGS"]])],
        *[["CACHE.RESERVE", key, LONG]] * 2,
        *[["CACHE.SET", key, draw.randrange(100), "TOKEN", token, *(["VERSION", draw.randrange(1, 5)] if token[0] >= "8" else []), *rest]] * 3,
        ["DEL", key],
        ["CACHE.CHANGED", key, *draw.choice([[], ["KEEP"], ["TAG", "u"], ["KEEP", "TAG", "t"]])],
        ["CACHE.GET", key, "LEASE", LONG, "DETAILS", "LZ4", "PART"],
        ["CACHE.SET", key, draw.randrange(100), "TOKEN", token, "HOLDOFF", 3_600_000, *rest],
        ["CACHE.INVALIDATE", *draw.choice([["TAGS", "t"], ["TAGS", "u", "TTL"], ["MATCH", draw.choice(PATTERNS)]])],
    ])


def text(reply: Any) -> Any:
    return reply.decode() if isinstance(reply, bytes) else reply


def play(ask: Callable[[list[str]], Any]) -> list[object]:
    """Returns the commands and their replies, without what is random or depends on time."""
    draw, tokens, log = random.Random(1), {key: ["0" * 32] for key in KEYS}, []
    for _ in range(1500):
        words = list(map(str, command(draw, tokens)))
        reply = ask(words)
        if isinstance(reply, list):
            state, value, token, *lease = map(text, reply)
            if isinstance(value, list):
                value = [value[0] > 0, *map(text, value[1:3]), *(sorted(map(text, tags)) for tags in value[3:])]
            tokens[words[1]] += [token] if token else []
            reply = [state, value, bool(token), len(lease)]
        elif words[0] == "CACHE.RESERVE":
            tokens[words[1]].append(text(reply))
            reply = None
        # The count of deleted keys may include those that have just expired.
        log.append((words[:2], None if words[0] in ("DEL", "CACHE.INVALIDATE") else reply))
    return log


class Doubles(unittest.TestCase):
    def test_seeded_commands_get_the_servers_replies(self) -> None:
        real, python = Server(), MemoryClient()

        def ask_server(words: list[str]) -> Any:
            reply = real.ask(*words)
            if "1" in words[2:]:
                time.sleep(0.003)
            return reply

        def ask_python(words: list[str]) -> Any:
            python.advance(0.002)
            return python.execute_command(*words)

        def ask_node(words: list[str]) -> Any:
            print(json.dumps(words), file=node.stdin, flush=True)
            return json.loads(node.stdout.readline())

        expected = play(ask_server)
        self.assertEqual(play(ask_python), expected)
        with subprocess.Popen(["node", "-e", NODE], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as node:
            self.assertEqual(play(ask_node), expected)
