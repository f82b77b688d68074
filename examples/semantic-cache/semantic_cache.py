"""Puts Larder in front of a slow function, and finds its answers again by meaning.

The cache is RedisVL's SemanticCache, unchanged, with the model all-MiniLM-L6-v2. Each row of
questions.tsv is asked three times: as it is, in other words, and as a similar question that needs
another answer. A hit is wrong if it returns the answer to a question with another meaning.
"""

import argparse
import csv
import sys
import time
import uuid
from dataclasses import dataclass
from pathlib import Path

import redis
import torch
from redisvl.extensions.cache.llm import SemanticCache
from redisvl.utils.vectorize import HFTextVectorizer

MODEL = "sentence-transformers/all-MiniLM-L6-v2"


@dataclass
class Question:
    """A text, and the answer that is right for it."""

    text: str
    answer: str


@dataclass
class Tally:
    """What became of one kind of question."""

    asked: int = 0
    hits: int = 0
    wrong_hits: int = 0


def read_questions() -> dict[str, list[Question]]:
    """Returns the questions by kind, in the order in which they are asked."""
    with Path(__file__).with_name("questions.tsv").open(encoding="utf-8") as file:
        lines = (line for line in file if not line.startswith("#"))
        rows = list(csv.DictReader(lines, delimiter="\t"))
    return {
        kind: [Question(row[kind], f"The answer to: {row[meaning]}") for row in rows]
        for kind, meaning in (("first", "first"), ("reworded", "first"), ("different", "different"))
    }


def slow_function(question: Question, seconds: float) -> str:
    """Stands in for a language model."""
    time.sleep(seconds)
    return question.answer


def ask(cache: SemanticCache, model: HFTextVectorizer, question: Question, delay: float) -> str | None:
    """Returns the cached answer, or None after it has computed and stored a new one."""
    vector = model.embed(question.text)
    if hits := cache.check(vector=vector):
        if hits[0]["response"] != question.answer:
            print(f'  wrong hit: "{question.text}" matched "{hits[0]["prompt"]}"')
        return hits[0]["response"]
    cache.store(question.text, slow_function(question, delay), vector=vector)
    return None


def run(cache: SemanticCache, model: HFTextVectorizer, delay: float) -> None:
    tallies: dict[str, Tally] = {}
    start = time.monotonic()
    for kind, questions in read_questions().items():
        print(f"Asking {len(questions)} {kind} questions.", flush=True)
        tally = tallies[kind] = Tally(asked=len(questions))
        for question in questions:
            cached = ask(cache, model, question, delay)
            tally.hits += cached is not None
            tally.wrong_hits += cached not in (None, question.answer)
    seconds = time.monotonic() - start

    print(f"\n{'questions':<10}{'asked':>7}{'hits':>7}{'wrong hits':>12}")
    for kind, tally in tallies.items():
        print(f"{kind:<10}{tally.asked:>7}{tally.hits:>7}{tally.wrong_hits:>12}")
    uncached = delay * sum(tally.asked for tally in tallies.values())
    print(f"\nTime saved: {uncached - seconds:.1f} s of {uncached:.1f} s, after embedding and lookups.")
    print("A language model wrote and labelled the questions. Real traffic will give other rates.")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--port", type=int, default=6379, help="of a Larder on this machine")
    parser.add_argument("--threshold", type=float, default=0.15, help="the largest cosine distance")
    parser.add_argument("--delay", type=float, default=0.5, help="the slow function's seconds")
    args = parser.parse_args()
    if not 0 < args.threshold <= 2 or args.delay < 0:
        parser.error("--threshold must be above 0 and at most 2, and --delay must not be negative")
    client = redis.Redis(host="127.0.0.1", port=args.port)
    try:
        client.ping()
    except redis.ConnectionError as error:
        sys.exit(f"{error} Start a server with: larder --port {args.port}")
    print(f"Loading {MODEL}.", flush=True)
    # For one short text, further threads gain little, and on a busy machine they wait for each other.
    torch.set_num_threads(1)
    model = HFTextVectorizer(MODEL)
    cache = SemanticCache(
        # A name of its own keeps the run away from other data on the server.
        name=f"example-{uuid.uuid4().hex[:8]}",
        redis_client=client,
        vectorizer=model,
        distance_threshold=args.threshold,
        ttl=3600,
    )
    try:
        run(cache, model, args.delay)
    finally:
        cache.delete()


if __name__ == "__main__":
    main()
