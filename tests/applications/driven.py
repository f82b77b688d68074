"""The Python side of the protocol in README.md."""

import os
import sys

PASSWORD = os.environ["APP_PASSWORD"]
PORTS = [int(port) for port in os.environ["APP_PORTS"].split(",")]
SERVICE = os.environ["APP_SERVICE"]


def serve(version, **verbs):
    print("ok", version, flush=True)
    for line in sys.stdin:
        verb, *words = line.split()
        try:
            print("ok", verbs[verb](*words) or "", flush=True)
        except Exception as error:  # noqa: BLE001 - the check counts every kind
            print("error", type(error).__name__, *str(error).split(), flush=True)
