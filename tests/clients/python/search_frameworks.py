"""Frameworks that stand on search, used as their manuals show, with generated vectors.

Usage: search_frameworks.py PORT [cluster]. With `cluster`, they get redis-py's cluster client.
"""

import random
import sys
import traceback
import zlib
from collections.abc import Callable
from typing import Any, TypedDict

import redis
from langchain_core.messages import AIMessage, HumanMessage
from langchain_redis import RedisChatMessageHistory
from langgraph.checkpoint.redis import RedisSaver
from langgraph.graph import END, START, StateGraph
from langgraph.store.redis import RedisStore
from redis_om import Field, HashModel, JsonModel, Migrator
from redisvl.extensions.cache.llm import SemanticCache
from redisvl.extensions.router import Route, SemanticRouter
from redisvl.query.filter import Tag
from redisvl.utils.vectorize import CustomVectorizer

PORT = int(sys.argv[1])
IS_CLUSTER = sys.argv[2:] == ["cluster"]
DIMENSIONS = 64


def connect(**options: Any) -> Any:
    if IS_CLUSTER:
        # RedisVL's code for cluster clients cannot parse FT.INFO in RESP3.
        return redis.RedisCluster(host="127.0.0.1", port=PORT, **(options | {"protocol": 2}))
    return redis.Redis(host="127.0.0.1", port=PORT, **options)


def embed(text: str, **_: Any) -> list[float]:
    """The sum of one random vector for each word, so texts that share words are close."""
    vector = [0.0] * DIMENSIONS
    for word in text.lower().split():
        source = random.Random(zlib.crc32(word.encode()))
        vector = [part + source.gauss(0, 1) for part in vector]
    return vector


def expect(found: object, wanted: object) -> None:
    assert found == wanted, f"{found!r} instead of {wanted!r}"


def semantic_cache() -> None:
    def open_cache() -> Any:
        return SemanticCache(
            name="answers",
            vectorizer=CustomVectorizer(embed),
            redis_client=connect(),
            distance_threshold=0.15,
            ttl=600,
            filterable_fields=[{"name": "tenant", "type": "tag"}],
        )

    cache = open_cache()
    for number in range(40):
        prompt = f"first{number} second{number} third{number} fourth{number} fifth{number} sixth{number}"
        cache.store(prompt, f"answer {number}", filters={"tenant": f"shop-{number % 2}"})
    # A second start compares its schema with the one that FT.INFO reports.
    cache = open_cache()
    for number in range(40):
        similar = f"sixth{number} first{number} second{number} third{number} fourth{number} fifth{number}"
        expect([hit["response"] for hit in cache.check(similar)], [f"answer {number}"])
        expect(cache.check(similar, filter_expression=Tag("tenant") == f"shop-{1 - number % 2}"), [])
    expect(cache.check("something else entirely"), [])
    cache.delete()
    expect(list(connect().scan_iter("answers:*")), [])


def semantic_router() -> None:
    topics = {"weather": "rain sun wind", "food": "bread soup cheese", "travel": "train ship hotel"}
    routes = [
        Route(name=name, references=[f"{words} {extra}" for extra in "abcdef"], distance_threshold=0.5)
        for name, words in topics.items()
    ]
    router = SemanticRouter(name="topics", routes=routes, vectorizer=CustomVectorizer(embed), redis_client=connect())
    for name, words in topics.items():
        expect(router(words).name, name)
        expect([match.name for match in router.route_many(words, max_k=3)], [name])
    expect(router("something else entirely").name, None)
    router.delete()


class Count(TypedDict):
    count: int


def checkpointer() -> None:
    saver = RedisSaver(redis_client=connect())
    saver.setup()
    builder = StateGraph(Count)
    builder.add_node("add", lambda state: {"count": state["count"] + 1})
    builder.add_node("double", lambda state: {"count": state["count"] * 2})
    builder.add_edge(START, "add")
    builder.add_edge("add", "double")
    builder.add_edge("double", END)
    graph = builder.compile(checkpointer=saver)
    threads: list[Any] = [{"configurable": {"thread_id": f"thread-{number}"}} for number in range(6)]
    for number, thread in enumerate(threads):
        expect(graph.invoke({"count": number}, thread), {"count": 2 * number + 2})
    for number, thread in enumerate(threads):
        expect(graph.get_state(thread).values, {"count": 2 * number + 2})
        history = [state.values.get("count") for state in graph.get_state_history(thread)]
        expect(history, [2 * number + 2, number + 1, number, None])
    saver.delete_thread("thread-0")
    expect(list(saver.list(threads[0])), [])
    expect(len(list(saver.list(threads[1]))), 4)


def store() -> None:
    index: Any = {"dims": DIMENSIONS, "embed": lambda texts: [embed(text) for text in texts], "fields": ["text"]}
    memories = RedisStore(connect(), index=index)
    memories.setup()
    for number in range(12):
        memories.put(("users", f"user{number % 2}"), f"note{number}", {"text": f"likes{number} food{number}"})
    item = memories.get(("users", "user1"), "note3")
    expect(item and item.value, {"text": "likes3 food3"})
    expect(len(memories.search(("users", "user0"), limit=100)), 6)
    expect([found.key for found in memories.search(("users", "user1"), query="food5 likes5", limit=1)], ["note5"])
    expect(sorted(memories.list_namespaces(prefix=("users",))), [("users", "user0"), ("users", "user1")])
    memories.delete(("users", "user1"), "note3")
    expect(memories.get(("users", "user1"), "note3"), None)


def chat_history() -> None:
    # The class cannot read FT.INFO in RESP3, whatever the server.
    client = connect(protocol=2)
    first, second = (RedisChatMessageHistory(session_id=name, redis_client=client) for name in ["one-1", "two-2"])
    texts = [f"message number{number}" for number in range(8)]
    for number, text in enumerate(texts):
        first.add_message(AIMessage(text) if number % 2 else HumanMessage(text))
    second.add_message(HumanMessage("another conversation"))
    expect([message.content for message in first.messages], texts)
    expect([found["content"] for found in first.search_messages("number5")], ["message number5"])
    first.clear()
    expect((len(first.messages), len(second.messages)), (0, 1))


def object_mapper() -> None:
    client = connect(decode_responses=True)

    class Customer(HashModel, index=True):
        name: str = Field(index=True)
        age: int = Field(index=True, sortable=True)
        about: str = Field(index=True, full_text_search=True)

        class Meta:
            database = client

    class Product(JsonModel, index=True):
        title: str = Field(index=True)
        price: float = Field(index=True, sortable=True)
        labels: list[str] = Field(index=True)

        class Meta:
            database = client

    Migrator(conn=client).run()
    for number in range(20):
        Customer(name=f"name {number}", age=20 + number, about="plays chess" if number < 3 else "runs").save()
        Product(title=f"title-{number}", price=number / 2, labels=["all", f"kind{number % 4}"]).save()
    expect([one.age for one in Customer.find(Customer.age >= 36).sort_by("-age").all()], [39, 38, 37, 36])
    expect(Customer.find(Customer.name == "name 7").first().age, 27)
    expect(Customer.find(Customer.about % "chess").count(), 3)
    cheap = Product.find((Product.labels << ["kind1"]) & (Product.price < 5)).sort_by("price")
    expect([one.title for one in cheap.all()], ["title-1", "title-5", "title-9"])
    expect(Product.find(~(Product.title == "title-3")).count(), 19)


def main() -> int:
    checks: list[Callable[[], None]] = [semantic_cache, semantic_router, checkpointer, store, chat_history]
    # Redis OM does not accept a cluster client, so it meets a cluster only on the forwarding port.
    if not IS_CLUSTER:
        checks.append(object_mapper)
    failed = []
    for check in checks:
        try:
            check()
        except Exception:  # noqa: BLE001 - one framework must not hide the results of the others
            traceback.print_exc(limit=-4)
            failed.append(check.__name__)
    print(f"failed: {', '.join(failed)}" if failed else f"{len(checks)} frameworks work")
    return len(failed)


if __name__ == "__main__":
    sys.exit(main())
