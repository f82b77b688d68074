"""Celery's producer, or with the argument `worker` its worker."""

import os
import re
import socket
import ssl
import sys
import time
from pathlib import Path

import celery
from driven import CA, PASSWORD, PORTS, SERVICE, URL, serve

IS_WORKER = sys.argv[1:] == ["worker"]
Socket = ssl.SSLSocket if CA else socket.socket
app = celery.Celery(broker=";".join(f"sentinel://:{PASSWORD}@127.0.0.1:{port}/0" for port in PORTS) if SERVICE else URL)
if SERVICE:
    app.conf.broker_transport_options = {"master_name": SERVICE}
if os.environ["APP_RETRIES"]:
    sys.path.append(str(Path(__file__).parents[2] / "clients/python"))
    app.steps["consumer"].add("larder_cache.celery:RetryAcknowledgements")


def record(event, job):
    with open(os.environ["APP_JOURNAL"], "a") as journal:
        journal.write(f"{event} {job}\n")


def hold(data):
    """Waits for the end of the check's pause if the data has the command that the pause file names."""
    pause = Path(os.environ["APP_PAUSE"])
    try:
        command = pause.read_text()
    except FileNotFoundError:
        return
    if command and f"\n{command}\r".encode() in data:
        record("held", command)
        while pause.exists():
            time.sleep(0.01)


def observed_sendall(self, data, sendall=Socket.sendall):
    if IS_WORKER:
        hold(bytes(data))
    sendall(self, data)
    for job in re.findall(rb"[LR]PUSH\r\n.*?(job-\d+)", bytes(data), re.DOTALL):
        record("requeued" if IS_WORKER else "sent", job.decode())


def observed_recv(self, *args, recv=Socket.recv):
    data = recv(self, *args)
    if popped := re.match(rb"\*2\r\n\$6\r\ncelery\r\n.*?(job-\d+)", data, re.DOTALL):
        record("received", popped[1].decode())
    return data


@app.task(name="work")
def work(job):
    record("ran", job)


def redeliver():
    """Requeues the jobs that are unacknowledged after eight seconds, as a worker would after an hour."""
    with app.connection_for_write() as connection:
        channel = connection.default_channel
        for tag in channel.client.zrangebyscore(channel.unacked_index_key, 0, time.time() - 8):
            channel.qos.restore_by_tag(tag)


Socket.sendall = observed_sendall
if IS_WORKER:
    Socket.recv = observed_recv
    # The default is one process per core.
    app.worker_main(["worker", "--concurrency", "2"])
else:
    serve(f"Celery {celery.__version__}", push=work.delay, redeliver=redeliver)
