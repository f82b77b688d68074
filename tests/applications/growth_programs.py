"""The programs of growth.py. `NAME` produces numbered jobs for ever, and `NAME worker` runs them. Both write to a journal."""

import asyncio
import itertools
import os
import sys
import time
from collections.abc import Callable

import redis

NAME, *ROLE = sys.argv[1:] if __name__ == "__main__" else [os.environ["APP_NAME"]]
SERVER = os.environ["APP_URL"]
URL = f"{SERVER}/0"
Produce = Callable[[str], object]


def record(event: str, text: object) -> None:
    with open(os.environ["APP_JOURNAL"], "a") as journal:
        journal.write(f"{event} {' '.join(str(text).split())}\n")


def work(job: str) -> None:
    record("ran", job)


def celery_jobs() -> Produce:
    import celery

    app = celery.Celery(broker=f"{URL}?ssl_cert_reqs=required", backend=f"{URL}?ssl_cert_reqs=required")
    task = app.task(name="work")(work)
    if ROLE:
        app.worker_main(["worker", "--concurrency", "1"])
    return task.delay


def rq_jobs() -> Produce:
    import rq

    queue = rq.Queue(connection=redis.Redis.from_url(URL))
    if ROLE:
        rq.SimpleWorker([queue], connection=queue.connection).work()
    return lambda job: queue.enqueue("growth_programs.work", job)


def dramatiq_jobs() -> Produce:
    import dramatiq
    from dramatiq.brokers.redis import RedisBroker

    broker = RedisBroker(url=URL)
    actor = dramatiq.actor(work, broker=broker)
    if ROLE:
        dramatiq.Worker(broker, worker_threads=1).start()
        time.sleep(1e6)
    return actor.send


def channels_groups() -> Produce:
    """A message to a group is delivered at most once, so the producer also receives it."""
    from channels_redis.core import RedisChannelLayer

    layer, loop = RedisChannelLayer(hosts=[URL]), asyncio.new_event_loop()

    async def send(job: str) -> None:
        channels = [f"first.{job}", f"second.{job}"]
        for channel in channels:
            await layer.group_add(job, channel)
        await layer.group_send(job, {"type": "job"})
        for channel in channels:
            await asyncio.wait_for(layer.receive(channel), 10)
        work(job)

    return lambda job: loop.run_until_complete(send(job))


def locks() -> Produce:
    import redis_lock

    client = redis.Redis.from_url(URL)

    def hold(job: str) -> None:
        with redis_lock.Lock(client, job, expire=60):
            work(job)

    return hold


def django_cache() -> Produce:
    from django.core.cache.backends.redis import RedisCache

    cache = RedisCache(f"{SERVER}/1", {})

    def cache_page(job: str) -> None:
        cache.set(job, job, 3600)
        if cache.get(job) == job:
            work(job)

    return cache_page


PROGRAMS = {
    "celery": celery_jobs,
    "rq": rq_jobs,
    "dramatiq": dramatiq_jobs,
    "channels": channels_groups,
    "locks": locks,
    "django": django_cache,
}


def main() -> None:
    produce = PROGRAMS[NAME]()
    if ROLE:
        return
    for number in itertools.count():
        try:
            produce(f"job-{number}")
            record("accepted", f"job-{number}")
        except Exception as error:  # noqa: BLE001 - the check counts every kind
            record("error", f"{type(error).__name__}: {error}")
        time.sleep(0.1)


if __name__ == "__main__":
    main()
