"""Prints the client's CPU time for hits, misses and batches, over that of the plain client with JSON. `cargo xtask measure libraries` runs it.

Both sides take turns in one process, and each row is the median of their ratios.
"""

import itertools
import json
import statistics
import subprocess
import time
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from uuid import uuid4

import pydantic
import redis
from django.conf import settings
from django_redis.cache import RedisCache
from larder_cache import Cache, TypedJson
from larder_cache.django import LarderCache
from stage import HERE, server

VALUE = {f"field{number}": f"value {number}" for number in range(10)}
ROUNDS, ROUND_SECONDS, TTL = 21, 0.02, 3600
KEYS = [f"k{number}" for number in range(100)]
new_keys = (f"new{number}" for number in itertools.count())


class Product(pydantic.BaseModel):
    id: pydantic.UUID4
    name: str
    price: Decimal
    stock: int
    changed: datetime


def cpu(work: Callable[[], object], count: int) -> float:
    began = time.process_time()
    for _ in range(count):
        work()
    return (time.process_time() - began) / count


def report(what: str, ratio: float, bar: float, detail: str) -> None:
    print(f"{what:<32} {ratio:5.2f} (bar {bar})  {detail}", flush=True)


def compare(what: str, bar: float, ours: Callable[[], object], plain: Callable[[], object]) -> None:
    assert ours() == plain()
    count = max(3, int(ROUND_SECONDS / cpu(plain, 10)))
    rounds = [(cpu(ours, count), cpu(plain, count)) for _ in range(ROUNDS)]
    times = " and ".join(f"{statistics.median(it) * 1e6:.0f}" for it in zip(*rounds))
    report(what, statistics.median(own / other for own, other in rounds), bar, f"{times} us")


def compare_python(client: redis.Redis) -> None:
    cache = Cache(client, "cost")

    def plain(key: str) -> object:
        if data := client.get(key):
            return json.loads(data)
        client.set(key, json.dumps(VALUE), ex=TTL)
        return VALUE

    def plain_batch(keys: list[str]) -> object:
        values = {key: data and json.loads(data) for key, data in zip(keys, client.mget(keys))}
        if missing := [key for key, value in values.items() if value is None]:
            pipe = client.pipeline(transaction=False)
            for key in missing:
                values[key] = VALUE
                pipe.set(key, json.dumps(VALUE), ex=TTL)
            pipe.execute()
        return list(values.values())

    def ours(key: str) -> object:
        return cache.get_or_load(key, lambda _: VALUE, ttl=TTL)

    def our_batch(keys: list[str]) -> object:
        return list(cache.get_many_or_load(keys, lambda wanted: dict.fromkeys(wanted, VALUE), ttl=TTL).values())

    def new_batch() -> list[str]:
        return list(itertools.islice(new_keys, len(KEYS)))

    compare("Python: a hit", 1.2, lambda: ours("k"), lambda: plain("k"))
    compare("Python: a miss", 1.8, lambda: ours(next(new_keys)), lambda: plain(next(new_keys)))
    compare("Python: 100 hits", 1.8, lambda: our_batch(KEYS), lambda: plain_batch(KEYS))
    compare("Python: 100 misses", 1.8, lambda: our_batch(new_batch()), lambda: plain_batch(new_batch()))


def compare_models(client: redis.Redis) -> None:
    start = datetime(2026, 1, 1, tzinfo=UTC)
    models = [Product(id=uuid4(), name=f"Product {it}", price=Decimal(it) / 4, stock=it, changed=start + timedelta(it)) for it in range(100)]
    cache, adapter = Cache(client, "models", codec=TypedJson(Product)), pydantic.TypeAdapter(list[Product])
    client.set("models", adapter.dump_json(models))
    compare("Python: a hit of 100 models", 1.5, lambda: cache.get_or_load("k", lambda _: models, ttl=TTL), lambda: adapter.validate_json(client.get("models")))
    own, other = client.strlen("models:k"), client.strlen("models")
    report("Python: the bytes of 100 models", own / other, 1.2, f"{own} and {other} bytes")


def compare_django(port: int) -> None:
    settings.configure()
    location, options = f"redis://127.0.0.1:{port}", {"CLIENT_CLASS": "django_redis.client.DefaultClient"}
    ours, plain = (kind(location, {"KEY_PREFIX": kind.__name__, "OPTIONS": options}) for kind in (LarderCache, RedisCache))
    compare("Django: a hit", 1.2, lambda: ours.get_or_set("k", VALUE.copy, TTL), lambda: plain.get_or_set("k", VALUE.copy, TTL))
    compare("Django: a miss", 1.8, lambda: ours.get_or_set(next(new_keys), VALUE.copy, TTL), lambda: plain.get_or_set(next(new_keys), VALUE.copy, TTL))


if __name__ == "__main__":
    compare_python(redis.Redis(port=server().port))
    compare_models(redis.Redis(port=server().port))
    compare_django(server().port)
    subprocess.run(["node", HERE / "costs.mjs", str(server().port)], check=True)
