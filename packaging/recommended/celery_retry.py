"""Lets a Celery worker repeat the requests that record and acknowledge a job, which are both idempotent.

Without this, a connection that closes during the first loses the job, and during the second runs it twice.
Add it to your application with `app.steps["consumer"].add(RetryAcknowledgements)`.
"""

from collections.abc import Callable

import redis
from celery.bootsteps import StartStopStep
from celery.worker.consumer import Consumer
from kombu.utils.functional import retry_over_time

# Seconds. Keep it above the time of a failover.
TIMEOUT = 30


def _retrying(request: Callable[..., None]) -> Callable[..., None]:
    errors = (redis.ConnectionError, redis.TimeoutError)
    return lambda *args, **kwargs: retry_over_time(
        request, errors, args, kwargs, timeout=TIMEOUT, interval_start=0.2, interval_step=0.2, interval_max=1
    )


class RetryAcknowledgements(StartStopStep):
    requires = ("celery.worker.consumer.tasks:Tasks",)

    def start(self, parent: Consumer) -> None:
        # The retries of redis-py would not ask the Sentinels for the new primary.
        qos = parent.task_consumer.channel.qos
        qos.append, qos.ack = _retrying(qos.append), _retrying(qos.ack)
