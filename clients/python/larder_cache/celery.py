"""Lets a Celery worker repeat the requests that record and acknowledge a job, which are both idempotent.

Without this, a connection that closes during the first loses the job, and during the second runs it twice.
Add it to your application with `app.steps["consumer"].add("larder_cache.celery:RetryAcknowledgements")`.
"""

import time
from collections.abc import Callable
from functools import partial

import redis
from celery.bootsteps import StartStopStep
from celery.worker.consumer import Consumer

# Keep this above the time of a failover.
TIMEOUT_SECONDS = 30
PAUSE_SECONDS = 0.2


class RetryAcknowledgements(StartStopStep):
    requires = ("celery.worker.consumer.tasks:Tasks",)
    # All requests share it, so that an outage delays a shutdown once, and not once per job.
    deadline: float | None = None

    def start(self, parent: Consumer) -> None:
        self.deadline = None
        # The retries of redis-py would not ask the Sentinels for the new primary.
        qos = parent.task_consumer.channel.qos
        qos.append, qos.ack = partial(self.retry, qos.append), partial(self.retry, qos.ack)

    def retry(self, request: Callable[..., None], *args: object, **kwargs: object) -> None:
        while True:
            try:
                request(*args, **kwargs)
            except (redis.ConnectionError, redis.TimeoutError):
                self.deadline = deadline = self.deadline or time.monotonic() + TIMEOUT_SECONDS
                if time.monotonic() > deadline:
                    raise
                time.sleep(PAUSE_SECONDS)
            else:
                self.deadline = None
                return
