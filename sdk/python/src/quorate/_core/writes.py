"""Builds the commands that both the handles and a pipeline send."""

from base64 import b64decode
from collections.abc import Mapping
from typing import Any, NamedTuple, Protocol

from typing_extensions import TypedDict

from .request import Base64, check_name, encode, present
from .timer import Duration, millis

# The full names, because a user's service may have the short ones.
KEYS = "quorate-keys"
KV = "quorate-kv"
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


def value_of(row: Mapping[str, Any]) -> Any:
    """Reads the value in a reply. One that is not UTF-8 comes as bytes."""
    return decoded(row.get("value", row.get("text")))


def decoded(value: Any) -> Any:
    return b64decode(value["base64"]) if isinstance(value, dict) else value


def _json_of(value: str | bytes | int) -> object:
    if isinstance(value, bytes | bytearray | memoryview):
        return {"base64": Base64(bytes(value))}
    if isinstance(value, bool) or not isinstance(value, str | int):
        raise TypeError(f"a value must be a str, bytes or an int, not {type(value).__name__}")
    return value if isinstance(value, str) else str(int(value))


class SetOptions(TypedDict, total=False):
    """The options of `Kv.set` and `Kv.put`."""

    ttl: Duration | None
    lease: HasId | int | None
    if_absent: bool
    if_value: str | bytes | int | None
    if_revision: int | None
    keep_ttl: bool


class DeleteOptions(TypedDict, total=False):
    """The options of `Kv.delete` and `Kv.remove`."""

    if_value: str | bytes | int
    if_revision: int | None


def _revision(revision: int | None) -> int:
    """The options admit the type of `Entry.mod_revision`, but None must not remove the condition."""
    if revision is None:
        raise TypeError("if_revision is None; pass 0 for an absent key. Keys have revisions from cluster version 7")
    if isinstance(revision, bool) or not isinstance(revision, int):
        raise TypeError(f"if_revision must be an int, not {type(revision).__name__}")
    if revision < 0:
        raise ValueError(f"if_revision must not be negative, but is {revision}")
    return revision


def set_key(key: str, value: str | bytes | int, options: SetOptions) -> Write:
    if unknown := options.keys() - SetOptions.__annotations__.keys():
        raise TypeError(f"set() and put() have no option {min(unknown)!r}")
    fields = {"key": check_name("key", key), "value": _json_of(value)}
    fields.update(expiry(options.get("ttl"), options.get("lease")))
    # `get` returns None for an absent key, and passing that on must not remove the condition.
    if options.get("if_absent") or options.get("if_value", "") is None:
        fields["if_absent"] = True
    if (expected := options.get("if_value")) is not None:
        fields["if_value"] = _json_of(expected)
    if "if_revision" in options:
        fields["if_revision"] = _revision(options["if_revision"])
    if options.get("keep_ttl"):
        fields["keep_ttl"] = True
    return Write(KV, "set", fields)


def delete_key(key: str, options: DeleteOptions) -> Write:
    if unknown := options.keys() - DeleteOptions.__annotations__.keys():
        raise TypeError(f"delete() and remove() have no option {min(unknown)!r}")
    fields: dict[str, object] = {"key": check_name("key", key)}
    if "if_value" in options:
        fields["if_value"] = _json_of(options["if_value"])
    if "if_revision" in options:
        fields["if_revision"] = _revision(options["if_revision"])
    return Write(KV, "delete", fields)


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
    at_most_once: bool = False,
) -> Write:
    """Chooses the simplest command that has the options."""
    if unique is None and (unique_for is not None or unique_while_pending):
        raise ValueError("unique_for and unique_while_pending need a key; pass it as unique")
    if at_most_once and attempts not in (None, 1):
        raise ValueError("a job with at_most_once has one attempt; leave out attempts")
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
    if at_most_once:
        return Write(QUEUES, "enqueue_once", fields)
    if max_backoff is not None or unique_while_pending:
        return Write(QUEUES, "enqueue", fields)
    return Write("jobs" if unique is None else QUEUES, "submit", fields)
