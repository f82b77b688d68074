"""Unmodified Celery with a server as broker and store of results: argument = port. It is also the module of the tasks."""

import os
import sys
import time

import celery
import redis
from workers import kill, running, wait_until

if __name__ == "__main__":
    os.environ["SERVER_PORT"] = sys.argv[1]
PORT = int(os.environ["SERVER_PORT"])
PATIENCE = 30

app = celery.Celery("celery_jobs", broker=f"redis://127.0.0.1:{PORT}/0", backend=f"redis://127.0.0.1:{PORT}/1")
# By default a lost worker is missed after an hour.
app.conf.broker_transport_options = {
    "visibility_timeout": 3,
    "unacked_restore_interval": 0.5,
    "unacked_restore_throttle": 1,
    # A worker may be killed while it holds the lock for restoring tasks, which by default expires after five minutes.
    "unacked_mutex_expire": 3,
}
app.conf.broker_connection_retry_on_startup = True
app.conf.worker_prefetch_multiplier = 1
client = redis.Redis(port=PORT, db=2)


@app.task(name="moment")
def moment():
    return time.time()


@app.task(name="fails_twice", bind=True, max_retries=2, default_retry_delay=0.1)
def fails_twice(self):
    if self.request.retries < 2:
        raise self.retry(exc=ValueError("not yet"))
    return self.request.retries


@app.task(name="total")
def total(numbers):
    return sum(numbers)


@app.task(name="hangs_once", acks_late=True)
def hangs_once():
    if client.incr("deliveries") == 1:
        time.sleep(600)
    return "by another"


def worker():
    return running("-m", "celery", "-q", "-A", "celery_jobs", "worker", "--concurrency", "1", "--loglevel", "ERROR")


def result(what, pending):
    try:
        return pending.get(timeout=PATIENCE)
    except celery.exceptions.TimeoutError:
        raise AssertionError(f"waited in vain: {what}") from None


def main():
    client.flushall()
    with worker() as first:
        # Only a worker that is there already has to hold the next one back.
        result("a task", moment.delay())
        begin = time.time()
        ran = result("a delayed task", moment.apply_async(countdown=1))
        assert ran - begin >= 1, f"a task delayed by a second ran after {ran - begin}"
        retries = result("a task that is retried", fails_twice.delay())
        assert retries == 2, f"{retries} retries instead of 2"
        added = result("a chord", celery.chord([total.s([n, 1]) for n in range(5)])(total.s()))
        assert added == 15, f"a chord has {added} instead of 15"
        orphan = hangs_once.delay()
        wait_until("the task runs", lambda: client.get("deliveries") == b"1")
        kill(first)
    with worker():
        found = result("the task of a killed worker", orphan)
        assert found == "by another", found
    assert client.get("deliveries") == b"2", f"delivered {client.get('deliveries')} times"
    print(f"Celery {celery.__version__}: a task delayed, one retried, a chord, one of a killed worker delivered again")


if __name__ == "__main__":
    main()
