"""Records the calls of the usual methods, for an atomic batch or the completion of a job."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from operator import itemgetter
from typing import Any, ClassVar, Generic, TypeVar

from typing_extensions import TypedDict, Unpack

from . import writes
from .entry import Entry, entry_of, revision_of
from .request import check_name, encode
from .timer import Duration, millis
from .writes import KEYS, KV, LIMITS, DeleteOptions, HasId, SetOptions, Write, value_of

T = TypeVar("T")


class JobOptions(TypedDict, total=False):
    """The options of `Queue.submit`."""

    key: str | None
    priority: int | None
    delay: Duration
    attempts: int | None
    backoff: Duration | None
    max_backoff: Duration | None
    unique: str | None
    unique_for: Duration | None
    unique_while_pending: bool
    at_most_once: bool


@dataclass(frozen=True)
class Submitted:
    """The result of `enqueue`.

    Attributes:
        id: The job's id.
        created: False if an earlier job already had the unique key. `id` is then that job's.
    """

    id: int
    created: bool


def submitted(reply: Mapping[str, Any]) -> Submitted:
    return Submitted(reply["id"], reply.get("created", True))


def _nothing(_: object) -> None:
    return None


class Pending(Generic[T]):
    """The result of a call in a pipeline."""

    def __init__(self, read: Callable[[Any], T]) -> None:
        self._read = read
        self._reply: object = None

    def __bool__(self) -> bool:
        raise TypeError("a call in a pipeline has no result until the pipeline has run; then read its `value`")

    @property
    def value(self) -> T:
        """What the call would have returned outside a pipeline."""
        if self._reply is None:
            raise RuntimeError("this call has no result, because its pipeline has not been applied")
        return self._read(self._reply)


class Writes:
    """Has the client's methods for writes, but only records them. If one is refused, none is applied."""

    def __init__(self) -> None:
        self._items: list[bytes] = []
        self._pending: list[Pending[Any]] = []
        # Why nothing more can be recorded.
        self._closed: str | None = None

    def _check_open(self) -> None:
        if self._closed:
            raise RuntimeError(self._closed)

    def _record(self, write: Write, read: Callable[[Any], T]) -> Pending[T]:
        self._check_open()
        self._items.append(encode({write.service: {write.command: write.fields}}))
        self._pending.append(pending := Pending(read))
        return pending

    @property
    def kv(self) -> "PipelineKv":
        """Like the client's handle."""
        return PipelineKv(self)

    def counter(self, name: str) -> "PipelineCounter":
        """Like the client's method."""
        return PipelineCounter(self, name)

    def register(self, name: str) -> "PipelineRegister":
        """Like the client's method."""
        return PipelineRegister(self, name)

    def limit(self, name: str, *, rate: int, per: Duration = 1, burst: int | None = None) -> "PipelineLimit":
        """Like the client's method."""
        return PipelineLimit(self, writes.bucket(name, rate, per, burst))

    def queue(self, name: str) -> "PipelineQueue":
        """Like the client's method."""
        return PipelineQueue(self, name)

    def call(self, service: str, command: str, fields: Mapping[str, object] | None = None) -> Pending[Any]:
        """Records a command of any service."""
        return self._record(Write(service, command, dict(fields or {})), dict)


class PipelineKv:
    """The keys in a pipeline."""

    def __init__(self, pipeline: Writes) -> None:
        self._record = pipeline._record

    def get(self, key: str) -> Pending[str | bytes | None]:
        """Reads a value of up to 32 KiB, as the earlier calls have left it."""
        return self._record(Write(KV, "get", {"key": check_name("key", key)}), value_of)

    def entry(self, key: str) -> Pending[Entry | None]:
        """Like `get`, with the result of `Kv.entry`. It needs cluster version 7."""
        # Unlike the command `get`, a transaction reports the expiry.
        write = Write(KEYS, "transaction", {"then": [{"get": {"key": check_name("key", key)}}]})
        return self._record(write, lambda reply: entry_of(key, reply["results"][0]))

    def set(self, key: str, value: str | bytes | int, **options: Unpack[SetOptions]) -> Pending[bool]:
        """Like `Kv.set`. If a condition does not hold, the whole pipeline is refused with `compare_failed`."""
        return self._record(writes.set_key(key, value, options), itemgetter("changed"))

    def put(self, key: str, value: str | bytes | int, **options: Unpack[SetOptions]) -> Pending[int | None]:
        """Like `set`, but the result is the key's new `mod_revision`."""
        return self._record(writes.set_key(key, value, options), revision_of)

    def delete(self, key: str, **options: Unpack[DeleteOptions]) -> Pending[bool]:
        """Like `Kv.delete`. If a condition does not hold, the whole pipeline is refused with `compare_failed`."""
        return self._record(writes.delete_key(key, options), itemgetter("changed"))

    def remove(self, key: str, **options: Unpack[DeleteOptions]) -> Pending[bool]:
        """Like `Kv.remove`. In a pipeline, it is the same as `delete`."""
        return self.delete(key, **options)


class _PipelineKey:
    _SERVICE: ClassVar[str]

    def __init__(self, pipeline: Writes, name: str) -> None:
        self._record = pipeline._record
        self.name = check_name(self._SERVICE, name)

    def _own(self, command: str, **fields: object) -> Pending[None]:
        return self._record(Write(self._SERVICE, command, {"name": self.name, **fields}), _nothing)

    def delete(self) -> Pending[None]:
        """Removes the key, if it exists."""
        return self._own("delete")

    def expire(self, ttl: Duration) -> Pending[None]:
        """Lets the key expire in `ttl` seconds. It must exist."""
        return self._record(Write(KEYS, "expire", {self._SERVICE: self.name, "ttl_ms": millis("ttl", ttl)}), _nothing)

    def persist(self) -> Pending[None]:
        """Removes the key's TTL or lease. It must exist."""
        return self._record(Write(KEYS, "persist", {self._SERVICE: self.name}), _nothing)


class PipelineCounter(_PipelineKey):
    """A counter in a pipeline."""

    _SERVICE = "counter"

    def add(
        self,
        amount: int = 1,
        *,
        min: int | None = None,
        max: int | None = None,
        ttl: Duration | None = None,
        lease: HasId | int | None = None,
    ) -> Pending[int]:
        """Like `Counter.add`."""
        write = writes.add(self.name, amount, min, max, writes.expiry(ttl, lease))
        return self._record(write, lambda reply: int(reply["value"]))

    def set(self, value: int, *, ttl: Duration | None = None, lease: HasId | int | None = None) -> Pending[None]:
        """Like `Counter.set`."""
        return self._record(writes.replace("counter", self.name, value, writes.expiry(ttl, lease)), _nothing)

    def compare_and_set(self, expect: int, value: int) -> Pending[None]:
        """Sets the value. If it is not `expect`, the whole pipeline is refused with `compare_failed`."""
        return self._own("compare_and_set", expect=expect, value=value)


class PipelineRegister(_PipelineKey):
    """A register in a pipeline."""

    _SERVICE = "register"

    def set(self, text: str, *, ttl: Duration | None = None, lease: HasId | int | None = None) -> Pending[None]:
        """Like `Register.set`."""
        return self._record(writes.replace("register", self.name, text, writes.expiry(ttl, lease)), _nothing)

    def set_json(
        self, value: object, *, ttl: Duration | None = None, lease: HasId | int | None = None
    ) -> Pending[None]:
        """Like `Register.set_json`."""
        return self.set(encode(value).decode(), ttl=ttl, lease=lease)

    def append(self, text: str) -> Pending[None]:
        """Like `Register.append`."""
        return self._own("append", text=text)

    def compare_and_set(self, expect: str | None, text: str) -> Pending[None]:
        """Sets the text. If it is not `expect`, the whole pipeline is refused with `compare_failed`."""
        return self._own("compare_and_set", expect=expect, text=text)


class PipelineLimit:
    """A rate limit in a pipeline."""

    def __init__(self, pipeline: Writes, bucket: Mapping[str, object]) -> None:
        self._record = pipeline._record
        self._bucket = bucket

    def take(self, amount: int = 1) -> Pending[int]:
        """Like `Limit.take`, without a wait."""
        return self._record(Write(LIMITS, "take", {**self._bucket, "amount": amount}), itemgetter("remaining"))


class PipelineQueue:
    """A job queue in a pipeline. A unique key that is taken does not refuse the other commands."""

    def __init__(self, pipeline: Writes, name: str) -> None:
        self._record = pipeline._record
        self.name = check_name("queue", name)

    def submit(self, payload: object, **options: Unpack[JobOptions]) -> Pending[int]:
        """Like `Queue.submit`."""
        return self._record(writes.job(self.name, payload, **options), itemgetter("id"))

    def enqueue(self, payload: object, **options: Unpack[JobOptions]) -> Pending[Submitted]:
        """Like `Queue.enqueue`."""
        return self._record(writes.job(self.name, payload, **options), submitted)

    def cancel(self, id: int) -> Pending[None]:
        """Like `Queue.cancel`."""
        return self._record(Write("jobs", "cancel", {"id": id}), _nothing)
