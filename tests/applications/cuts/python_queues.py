"""The producer of Celery or RQ, or with the further argument `worker` its worker. README.md in the folder above has the protocol."""

import os
import sys
import time

import celery
import redis
import rq
from driven import URL, serve

app = celery.Celery(broker=URL)
# A job that is still running when its worker loses the connection then runs again.
app.conf.task_acks_late = bool(os.environ["APP_ACKS_LATE"])


def record(job):
    time.sleep(0.3 if app.conf.task_acks_late else 0)
    with open(os.environ["APP_JOURNAL"], "a") as journal:
        journal.write(f"ran {job}\n")


task = app.task(name="record")(record)

if __name__ == "__main__":
    queue = rq.Queue(connection=redis.Redis.from_url(URL))
    match sys.argv[1:]:
        case ["celery", "worker"]:
            # The default is one process per core.
            app.worker_main(["worker", "--concurrency", "2"])
        case ["celery"]:
            serve(f"Celery {celery.__version__}", push=task.delay)
        case ["rq", "worker"]:
            rq.Worker([queue], connection=queue.connection).work()
        case ["rq"]:
            serve(f"RQ {rq.VERSION}", push=lambda job: queue.enqueue("python_queues.record", job).id)
