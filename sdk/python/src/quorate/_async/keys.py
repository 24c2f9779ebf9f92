"""Counters, registers and rate limits."""

import json
import time
from collections.abc import Mapping
from dataclasses import replace
from typing import Any, ClassVar, Generic, TypeVar

from .._core import writes
from .._core.errors import Error, RefusedError
from .._core.events import Change, Cursor
from .._core.request import Read, check_name, encode
from .._core.timer import Duration, millis, seconds
from .._core.writes import KEYS, LIMITS
from .._engine.patience import Patience
from ..types import CounterAdd, CounterGet, KeysGet, LimitsTake, RegisterGet
from .caller import AsyncCaller
from .leases import AsyncLease
from .watch import AsyncWatch

V = TypeVar("V")

# How long a wait for tokens retries one command, which its session applies only once.
_TAKE_MAX = 60
# How often a long wait asks again, so that it notices a reset or a permanent error.
_SLEEP_MAX = 5


class _AsyncKey(Generic[V]):
    _SERVICE: ClassVar[str]

    def __init__(self, caller: AsyncCaller, name: str) -> None:
        self._caller = caller
        self.name = check_name(self._SERVICE, name)

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.name!r}>"

    async def read(self, *, read: Read = "linearizable") -> KeysGet:
        """Returns whether the key `exists`, its `value` and `ttl_ms`, and the `revision` to watch from."""
        state: KeysGet = await self._caller.query(KEYS, "get", {self._SERVICE: self.name, "read": read})
        return state

    async def delete(self) -> None:
        """Removes the key, if it exists."""
        await self._caller.call(self._SERVICE, "delete", {"name": self.name})

    async def expire(self, ttl: Duration) -> None:
        """Lets the key expire in `ttl` seconds. Refused if it does not exist."""
        await self._caller.call(KEYS, "expire", {self._SERVICE: self.name, "ttl_ms": millis("ttl", ttl)})

    async def persist(self) -> None:
        """Removes the key's TTL or lease. Refused if the key does not exist."""
        await self._caller.call(KEYS, "persist", {self._SERVICE: self.name})

    def watch(self, *, after: int | str | None = None) -> AsyncWatch[Change[V]]:
        """Returns the changes after a revision or an event's position; by default, from now on."""
        return AsyncWatch(self._caller, Cursor(self._SERVICE, [self.name], "", after))

    async def _set(self, value: object, expiry: Mapping[str, int]) -> None:
        await self._caller.call(*writes.replace(self._SERVICE, self.name, value, expiry))

    async def _compare_and_set(self, fields: Mapping[str, object]) -> bool:
        try:
            await self._caller.call(self._SERVICE, "compare_and_set", {"name": self.name, **fields})
        except RefusedError as error:
            if error.refusal == "compare_failed":
                return False
            raise
        return True


class AsyncCounter(_AsyncKey[int]):
    """A signed 64-bit number. An absent counter is 0."""

    _SERVICE = "counter"

    async def get(self, *, read: Read = "linearizable") -> int:
        """Returns the value. By default, it includes all earlier writes."""
        answer: CounterGet = await self._caller.query("counter", "get", {"name": self.name, "read": read})
        return answer["value"]

    async def add(
        self,
        amount: int = 1,
        *,
        min: int | None = None,
        max: int | None = None,
        ttl: Duration | None = None,
        lease: AsyncLease | int | None = None,
    ) -> int:
        """Adds an amount, which may be negative, and returns the new value.

        Refused with `out_of_bounds` if the result would be below `min` or above `max`. `ttl` or `lease` applies
        only if the counter has neither yet, which gives a fixed window.
        """
        reply: CounterAdd = await self._caller.call(*writes.add(self.name, amount, min, max, writes.expiry(ttl, lease)))
        return int(reply["value"])

    async def set(self, value: int, *, ttl: Duration | None = None, lease: AsyncLease | int | None = None) -> None:
        """Replaces the value, and the TTL or lease."""
        await self._set(value, writes.expiry(ttl, lease))

    async def compare_and_set(self, expect: int, value: int) -> bool:
        """Sets the value if it is `expect`. Returns whether it was."""
        return await self._compare_and_set({"expect": expect, "value": value})


class AsyncRegister(_AsyncKey[str | None]):
    """A text. An absent register is None."""

    _SERVICE = "register"

    async def get(self, *, read: Read = "linearizable") -> str | None:
        """Returns the text. By default, it includes all earlier writes."""
        answer: RegisterGet = await self._caller.query("register", "get", {"name": self.name, "read": read})
        return answer["text"]

    async def set(self, text: str, *, ttl: Duration | None = None, lease: AsyncLease | int | None = None) -> None:
        """Replaces the text, and the TTL or lease."""
        await self._set(text, writes.expiry(ttl, lease))

    async def get_json(self, default: object = None, *, read: Read = "linearizable") -> Any:
        """Returns the text, parsed as JSON, or `default` if the register is absent."""
        text = await self.get(read=read)
        return default if text is None else json.loads(text)

    async def set_json(
        self, value: object, *, ttl: Duration | None = None, lease: AsyncLease | int | None = None
    ) -> None:
        """Like `set`, with the JSON of a value."""
        await self.set(encode(value).decode(), ttl=ttl, lease=lease)

    async def append(self, text: str) -> None:
        """Appends to the text, and keeps the TTL."""
        await self._caller.call("register", "append", {"name": self.name, "text": text})

    async def compare_and_set(self, expect: str | None, text: str) -> bool:
        """Sets the text if it is `expect`, or with None if it is absent. Returns whether it was."""
        return await self._compare_and_set({"expect": expect, "text": text})


class AsyncLimit:
    """A rate limit: a token bucket that all clients share."""

    def __init__(self, caller: AsyncCaller, name: str, rate: int, per: Duration, burst: int | None) -> None:
        self._caller = caller
        self._bucket = writes.bucket(name, rate, per, burst)
        self._name = name

    async def take(self, amount: int = 1, *, wait: Duration = 0) -> int:
        """Takes tokens, and returns how many are left.

        Refused with `rate_limited` as soon as it is clear that they will not come within `wait` seconds.
        Callers that wait form no queue. The wait also covers an outage. After an unknown outcome it takes
        again, which can waste tokens, but never exceeds the rate.
        """
        until = time.monotonic() + seconds("wait", wait)
        bridge = self._caller.bridges.here()
        patience = Patience(bridge.engine.runtime, "limit", self._name)
        while True:
            caller = replace(self._caller, timeout=max(self._caller.timeout, min(until - time.monotonic(), _TAKE_MAX)))
            try:
                taken: LimitsTake = await caller.call(LIMITS, "take", {**self._bucket, "amount": amount})
                return taken["remaining"]
            except Error as error:
                pause, left = error.retry_after, until - time.monotonic()
                if pause is not None and pause <= left:
                    await bridge.run(bridge.engine.runtime.sleep, min(pause, _SLEEP_MAX))
                elif error._may_pass and left > 0:
                    await bridge.run(patience.pause, error)
                else:
                    raise

    async def reset(self) -> None:
        """Forgets all takes, so that the bucket is full."""
        await self._caller.call(LIMITS, "reset", {"name": self._name})
