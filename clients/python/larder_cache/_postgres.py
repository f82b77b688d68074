"""The tags that `larder follow` invalidates. Node's library and the Rust crate name them alike."""

import hashlib
import re
from uuid import UUID

PREFIX = "pg/"
# No follower knows this tag, so its entries live only for the server's bound.
UNKNOWN = "pg/?/?"
# The server knows no longer name.
NAME_BYTES_MAX = 200


def is_followed(tag: str) -> bool:
    return tag.startswith(PREFIX)


def quoted(identifier: str) -> str:
    return re.sub(r"[^A-Za-z0-9_\-\x80-\U0010ffff]", lambda it: f"%{ord(it[0]):02X}", identifier)


def source_of(database: str) -> str:
    return PREFIX + quoted(database)


def table_tag(tag: str) -> str:
    """The tag that is invalidated with all rows of a tag's table."""
    return tag.rpartition("/")[0] + "/*" if "=" in tag else tag


class Table:
    """Names the tags of a table. `database` is the follower's name, by default that of its database."""

    def __init__(self, database: str, name: str, schema: str = "public") -> None:
        self._prefix = f"{source_of(database)}/{quoted(schema)}.{quoted(name)}/"

    def all(self) -> str:
        """The tag for a query that may read any row."""
        return self._prefix + "*" if len(self._prefix.encode()) < NAME_BYTES_MAX else UNKNOWN

    def row(self, column: str, value: int | UUID | str) -> str:
        """The tag for a query that reads only the rows with this value. Its type must be that of the column: 7 and "7" differ."""
        if isinstance(value, str):
            text = hashlib.sha256(value.encode()).hexdigest()[:16]
        elif isinstance(value, UUID):
            text = str(value)
        elif isinstance(value, int) and not isinstance(value, bool):
            text = str(int(value))
        else:
            raise TypeError(f"only integers, UUIDs and strings have row tags, not {type(value).__name__}: use all()")
        name = self._prefix + quoted(column)
        return f"{name}={text}" if len(name.encode()) <= NAME_BYTES_MAX else self.all()
