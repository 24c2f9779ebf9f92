"""Keys with their revisions."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from .writes import value_of


@dataclass(frozen=True)
class KeyRow:
    """A key in a list.

    Attributes:
        key: The key's name.
        value: A str, which has the digits of a number, or bytes if the value is not UTF-8.
        mod_revision: The revision of the key's last write, for `if_revision`. None before cluster version 7.
    """

    key: str
    value: str | bytes
    mod_revision: int | None


@dataclass(frozen=True)
class Entry(KeyRow):
    """A key with its revision and its expiry.

    Attributes:
        ttl: The seconds until the key expires, by its TTL or its lease. None if it does not expire.
        lease: The id of the lease to which the key belongs, if any.
    """

    ttl: float | None
    lease: int | None


@dataclass(frozen=True)
class Deleted:
    """The result of `kv.wait` for a key that was deleted, or has expired."""

    key: str


def row_of(row: Mapping[str, Any]) -> KeyRow:
    return KeyRow(row["key"], value_of(row), row.get("mod_revision"))


def entry_of(key: str, found: Mapping[str, Any]) -> Entry | None:
    """Reads the answer to the query `get`, or the result of a transaction's `get`, in which a counter is a number."""
    value = value_of(found)
    if value is None or found.get("exists") is False:
        return None
    ttl_ms = found.get("ttl_ms")
    return Entry(
        key=key,
        value=str(value) if isinstance(value, int) else value,
        mod_revision=found.get("mod_revision"),
        ttl=None if ttl_ms is None else ttl_ms / 1000,
        lease=found.get("lease"),
    )


def revision_of(reply: Mapping[str, Any]) -> int | None:
    return reply.get("mod_revision")
