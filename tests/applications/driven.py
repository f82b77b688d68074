"""The Python side of the protocol in README.md."""

import os
import sys

PASSWORD = os.environ["APP_PASSWORD"]
PORTS = [int(port) for port in os.environ["APP_PORTS"].split(",")]
SERVICE = os.environ["APP_SERVICE"]
CA = os.environ.get("APP_CA")
URL = f"redis://:{PASSWORD}@127.0.0.1:{PORTS[0]}/0"
if CA:
    URL = f"rediss://{os.environ['APP_USER']}:{PASSWORD}@localhost:{PORTS[0]}/0?ssl_cert_reqs=required&ssl_ca_certs={CA}"


def serve(version, **verbs):
    print("ok", version, flush=True)
    for line in sys.stdin:
        verb, *words = line.split()
        try:
            print("ok", verbs[verb](*words) or "", flush=True)
        except Exception as error:  # noqa: BLE001 - the check counts every kind
            print("error", type(error).__name__, *str(error).split(), flush=True)
