"""Builds the commands that both the handles and a pipeline send."""

from collections.abc import Mapping
from typing import NamedTuple, Protocol

from .request import encode, present
from .timer import Duration, millis

# The full names, because a user's service may have the short ones.
KEYS = "quorate-keys"
LIMITS = "quorate-limits"
QUEUES = "quorate-queues"
SCHEDULES = "quorate-schedules"


class Write(NamedTuple):
    service: str
    command: str
    fields: Mapping[str, object]


class HasId(Protocol):
    @property
    def id(self) -> int: ...


def expiry(ttl: Duration | None, lease: HasId | int | None) -> dict[str, int]:
    if lease is None:
        return {} if ttl is None else {"ttl_ms": millis("ttl", ttl)}
    if ttl is not None:
        raise ValueError("pass ttl or lease, not both")
    return {"lease": lease if isinstance(lease, int) else lease.id}


def add(name: str, amount: int, min: int | None, max: int | None, expires: Mapping[str, int]) -> Write:
    if min is None and max is None and not expires:
        return Write("counter", "add", {"name": name, "amount": amount})
    return Write(KEYS, "add", present(counter=name, amount=amount, min=min, max=max, **expires))


def replace(service: str, name: str, value: object, expires: Mapping[str, int]) -> Write:
    if expires:
        return Write(KEYS, "set", {service: name, "value": value, **expires})
    return Write(service, "set", {"name": name, "value" if service == "counter" else "text": value})


def bucket(name: str, rate: int, per: Duration, burst: int | None) -> dict[str, object]:
    return present(name=name, rate=rate, per_ms=millis("per", per), burst=burst)


def job(
    queue: str,
    payload: object,
    *,
    key: str | None = None,
    priority: int | None = None,
    delay: Duration = 0,
    attempts: int | None = None,
    backoff: Duration | None = None,
    max_backoff: Duration | None = None,
    unique: str | None = None,
    unique_for: Duration | None = None,
    unique_while_pending: bool = False,
) -> Write:
    """Chooses the oldest command that has the options, so that older clusters accept it."""
    if unique is None and (unique_for is not None or unique_while_pending):
        raise ValueError("unique_for and unique_while_pending need a key; pass it as unique")
    fields = present(
        queue=queue,
        payload=payload if isinstance(payload, str) else encode(payload).decode(),
        key=key,
        priority=priority,
        delay_ms=millis("delay", delay),
        attempts=attempts,
        backoff_ms=None if backoff is None else millis("backoff", backoff),
        max_backoff_ms=None if max_backoff is None else millis("max_backoff", max_backoff),
        unique=unique,
        unique_for_ms=None if unique_for is None else millis("unique_for", unique_for),
        unique_while_pending=unique_while_pending or None,
    )
    if max_backoff is not None or unique_while_pending:
        return Write(QUEUES, "enqueue", fields)
    return Write("jobs" if unique is None else QUEUES, "submit", fields)
