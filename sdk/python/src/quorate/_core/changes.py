"""Asks for the changes of keys, and puts their parts together."""

from collections.abc import Mapping
from typing import Any

from .errors import NotAppliedError
from .request import Read, Request, query
from .writes import KV, value_of

Value = str | bytes
# The refusal for keys that change faster than they arrive.
TOO_FAST = "too_fast"
# The new values of some keys. None stands for a key that was deleted, or has expired.
Changes = dict[str, Value | None]


class Parts:
    """The position in the changes of a prefix or of one key. Any server can continue there."""

    def __init__(self, since: int = 0, *, read: Read = "linearizable", **selector: str | None) -> None:
        self._params = {**selector, "read": read}
        self._since = since
        self._cursor: str | None = None

    @property
    def is_whole(self) -> bool:
        """Whether the answers so far are one state."""
        return self._cursor is None

    def request(self, wait: float = 0) -> Request:
        position: dict[str, object] = {"cursor": self._cursor}
        if self._cursor is None:
            position = {"since": self._since, "wait_ms": int(wait * 1000) if self._since else 0}
        request = query(KV, "changes", {**self._params, **position})
        request.may_arrive_slowly = True
        return request

    def begin_again(self) -> None:
        """Drops an unfinished state."""
        self._cursor = None

    def advance(self, answer: Mapping[str, Any]) -> None:
        self._cursor = answer["next"]
        if self._cursor is None:
            self._since = answer["revision"]


class Copy:
    """The values that a follower has returned."""

    def __init__(self) -> None:
        self._keys: dict[str, Value] = {}
        self._pending: Changes = {}

    def add(self, answer: Mapping[str, Any]) -> None:
        if answer["all"]:
            self._pending = dict.fromkeys(self._keys)
        self._pending.update((row["key"], value_of(row)) for row in answer["keys"])

    def begin_again(self) -> None:
        self._pending = {}

    def complete(self) -> Changes:
        """Applies the answers of one state, and returns what they have changed."""
        pending, self._pending = self._pending, {}
        changes = {key: value for key, value in sorted(pending.items()) if self._keys.get(key) != value}
        apply(self._keys, changes)
        return changes


def apply(keys: dict[str, Value], changes: Changes) -> None:
    for key, value in changes.items():
        if value is None:
            del keys[key]
        else:
            keys[key] = value


def check_prefix(prefix: str) -> str:
    if not isinstance(prefix, str):
        raise TypeError(f"a prefix must be a str, not {type(prefix).__name__}")
    return prefix


def unconfirmed(prefix: str, age: float) -> NotAppliedError:
    text = f"no quorum has confirmed the keys with the prefix {prefix!r} for {age:.1f} s, so they may be outdated"
    return NotAppliedError(f"unconfirmed: {text}; check the cluster with `quorate doctor`", code="unconfirmed")
