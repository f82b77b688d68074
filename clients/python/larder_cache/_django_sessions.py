"""Lets the read of a session outlast a failover. Django takes any error of that read for a missing session, and logs its user out."""

import math
import time
from collections.abc import Callable
from typing import Any

# The engine `cached_db` has another prefix, and asks its database after an error.
PREFIX, OTHER_PREFIX = "django.contrib.sessions.cache", "django.contrib.sessions.cached_db"
# A failover of the recommended set-up takes up to four seconds.
WAIT, PAUSE = 6.0, 0.1


def is_session(key: object) -> bool:
    return isinstance(key, str) and key.startswith(PREFIX) and not key.startswith(OTHER_PREFIX)


class SessionReads:
    """The reads of one back end's sessions, in all threads."""

    def __init__(self, errors: tuple[type[Exception], ...]) -> None:
        self.errors = errors
        # In a longer outage, waiting would only use up the server's threads.
        self.has_given_up = False

    def repeat(self, read: Callable[[], Any]) -> Any:
        """A read on a frozen primary can take longer than `WAIT`, so that begins with the first failure, and the last read begins after it."""
        deadline = math.inf
        while True:
            began = time.monotonic()
            try:
                value = read()
            except self.errors:
                deadline = min(deadline, time.monotonic() + WAIT)
                if self.has_given_up or began >= deadline:
                    self.has_given_up = True
                    raise
                time.sleep(PAUSE)
            else:
                self.has_given_up = False
                return value
