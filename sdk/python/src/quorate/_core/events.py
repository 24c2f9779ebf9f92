"""The events of a watch: parses their stream, and keeps the position at which a watch resumes."""

import json
import math
import re
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Generic, TypeVar
from urllib.parse import urlencode

from .request import Request

V = TypeVar("V")

_EVENT_BYTES = 16 << 20
_POSITION = re.compile(r"([0-9]+)(?:\.([0-9]+))?")


@dataclass(frozen=True)
class Event:
    """An event of any service.

    Attributes:
        topic: What has changed, such as the name of a counter.
        data: The JSON of the event, such as `{"name": "hits", "value": 5}`.
        position: Pass it as `after` to continue with the next event.
    """

    topic: str
    data: Any
    position: str


class Change(Event, Generic[V]):
    """An event of a counter or a register."""

    @property
    def value(self) -> V:
        """The new value. A register's is None if it is deleted. Raises LookupError unless `has_value`."""
        if not self.has_value:
            raise LookupError(
                f"the event has no value, because {self.topic!r} is binary or longer than 1 KiB. It was not deleted; "
                "read the key, or use kv.follow"
            )
        value: V = self.data.get("value", self.data.get("text"))
        return value

    @property
    def has_value(self) -> bool:
        """False if the event omits a register's value, because that is binary or longer than 1 KiB."""
        return self.deleted or self.data.get("value", self.data.get("text")) is not None

    @property
    def deleted(self) -> bool:
        """Whether the key was deleted, or has expired."""
        return bool(self.data.get("deleted")) or self.data.get("length", 0) is None

    @property
    def expired(self) -> bool:
        """Whether the key's TTL or lease has ended."""
        return bool(self.data.get("expired"))


def _order(position: str) -> tuple[int, float]:
    match = _POSITION.fullmatch(position)
    if not match:
        raise ValueError(f"{position!r} is not a position; expected a revision, or an event's position")
    # A revision alone comes after all its events.
    return int(match[1]), int(match[2]) if match[2] else math.inf


class Cursor:
    """What a watch asks for, and how far it has read. Positions are the same on all servers."""

    def __init__(self, service: str, topics: Sequence[str], prefix: str, after: int | str | None) -> None:
        if not all(isinstance(topic, str) for topic in topics):
            raise TypeError("each topic must be a str; pass several as separate arguments")
        params = [("service", service), *(("topic", topic) for topic in topics)]
        self.service = service
        self._target = "/v1/watch?" + urlencode([*params, ("prefix", prefix)] if prefix else params)
        self._event = Change if service in ("counter", "register") else Event
        self.position = None if after is None else str(after)
        if self.position is not None:
            _order(self.position)
        self._is_resumed = False
        self._rest = b""

    def request(self) -> Request:
        """The request for a new stream, which continues after the last complete event."""
        self._rest = b""
        if self._is_resumed:
            return Request("GET", self._target, headers={"Last-Event-ID": str(self.position)}, is_stream=True)
        return Request("GET", f"{self._target}&from={self.position}", is_stream=True)

    def read(self, chunk: bytes) -> list[Event | str]:
        """Returns the new events that a chunk completes, and the positions that come without one.

        Raises ValueError, and keeps its position, if the stream is malformed.
        """
        *blocks, self._rest = (self._rest + chunk).replace(b"\r\n", b"\n").split(b"\n\n")
        if len(self._rest) > _EVENT_BYTES:
            raise ValueError("an event is larger than 16 MiB")
        items: list[Event | str] = []
        seen = str(self.position)
        for block in blocks:
            fields: dict[str, list[str]] = {}
            for line in block.decode().split("\n"):
                name, _, value = line.partition(":")
                fields.setdefault(name, []).append(value.removeprefix(" "))
            if "id" not in fields or _order(fields["id"][-1]) <= _order(seen):
                continue
            seen = fields["id"][-1]
            if "data" in fields:
                items.append(self._event(fields.get("event", [""])[-1], json.loads("\n".join(fields["data"])), seen))
            else:
                items.append(seen)
        if items:
            self.position, self._is_resumed = seen, True
        return items
