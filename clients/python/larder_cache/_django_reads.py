"""Gives Django's plain reads the breaker, and lets the read of a session outlast a failover.

Django takes any error or miss of that read for a missing session, and logs its user out.
"""

import math
import time
from collections.abc import Callable
from typing import Any

from ._locks import OTHER_SESSIONS, SESSIONS
from ._requests import KNOWN_OUTAGE, Requests
from ._runtime import now

# A failover of the recommended set-up takes up to four seconds.
WAIT, PAUSE = 6.0, 0.1


def is_session(key: object) -> bool:
    return isinstance(key, str) and key.startswith(SESSIONS) and not key.startswith(OTHER_SESSIONS)


class Reads:
    """The plain reads of one back end, in all threads. Its methods raise the errors of the client."""

    def __init__(self, requests: Requests, shard: str) -> None:
        self.requests, self.shard = requests, shard
        # In a longer outage, waiting for sessions would only use up the server's threads.
        self.has_given_up = False

    def once(self, read: Callable[[], Any], has_breaker: bool = True) -> Any:
        requests, sent = self.requests, now()
        # These reads have no loader to turn to, so they wait for a failover that a proxy hides.
        if has_breaker and requests.breaker.is_paused(self.shard, requests.settings.deletion_timeout):
            raise requests.exceptions.ConnectionError(KNOWN_OUTAGE)
        try:
            value = read()
        except requests.errors as error:
            requests.note(self.shard, sent, error)
            raise
        requests.breaker.note_answer(self.shard, sent)
        self.has_given_up = False
        return value

    def of_session(self, read: Callable[[], Any]) -> Any:
        """A read on a frozen primary can take longer than `WAIT`, so that begins with the first failure, and the last read begins after it."""
        deadline = math.inf
        while True:
            began = now()
            try:
                # The breaker may open before `WAIT` is over.
                return self.once(read, has_breaker=self.has_given_up)
            except self.requests.errors:
                deadline = min(deadline, now() + WAIT)
                if self.has_given_up or began >= deadline:
                    self.has_given_up = True
                    raise
                time.sleep(PAUSE)
