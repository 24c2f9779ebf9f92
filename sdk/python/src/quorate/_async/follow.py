"""Followers and mirrors of the keys with a prefix."""

import math
import time
import weakref
from collections.abc import ItemsView, Mapping
from types import MappingProxyType
from typing import NoReturn

from typing_extensions import Self

from .._bridge import AsyncBridge
from .._core.changes import Changes, Value
from .._core.errors import NotAppliedError
from .._engine.follower import Follower, Puller, Reflection
from .caller import AsyncCaller


class AsyncFollow:
    """An iterator over the changes of keys. After an error or an interruption, the next step continues."""

    def __init__(self, caller: AsyncCaller, prefix: str, max_silence: float) -> None:
        # The reference keeps the client open.
        self._caller = caller
        self._prefix = prefix
        self._max_silence = max_silence
        self._is_closed = False
        # It begins with its first step, so it can be created before a fork, or outside the event loop.
        self._begun: tuple[AsyncBridge, Follower] | None = None

    @property
    def age(self) -> float | None:
        """The seconds since a quorum last confirmed the state that you have; None before the first result."""
        confirmed = self._begun[1].confirmed if self._begun else -math.inf
        return None if confirmed == -math.inf else time.monotonic() - confirmed

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Changes:
        bridge, follower = self._begun or self._begin()
        changes = None
        try:
            if not self._is_closed:
                await self._caller.resolve(bridge)
                changes = await bridge.run(follower.next)
        except NotAppliedError:
            if not bridge.engine.is_closing:
                raise
        if changes is None:
            raise StopAsyncIteration
        return changes

    async def close(self) -> None:
        """Ends a loop over it, also from another thread or task. So does closing the client."""
        self._is_closed = True
        if self._begun:
            bridge, follower = self._begun
            await bridge.tidy(follower.close)

    aclose = close  # Only in _async

    def _begin(self) -> tuple[AsyncBridge, Follower]:
        bridge = self._caller.bridges.here()
        puller = Puller(bridge.engine, self._prefix, self._caller.timeout, self._max_silence)
        follower = Follower(bridge.engine, puller)
        weakref.finalize(self, bridge.soon, follower.stop).atexit = False
        self._begun = bridge, follower
        return self._begun


class AsyncMirror:
    """The values of keys, by their whole names. It stays current in the background.

    Reading it sends no request. It raises once the mirror has failed or is closed, with the code `unconfirmed`
    while its `age` exceeds `max_silence`, and with the refusal `too_fast` while the keys change too fast.
    """

    def __init__(self, caller: AsyncCaller, bridge: AsyncBridge, reflection: Reflection) -> None:
        # The reference keeps the client open.
        self._caller = caller
        self._bridge = bridge
        self._reflection = reflection
        weakref.finalize(self, bridge.soon, reflection.stop).atexit = False

    @property
    def age(self) -> float:
        """The seconds since a quorum last confirmed the keys."""
        return time.monotonic() - self._reflection.confirmed

    def snapshot(self) -> Mapping[str, Value]:
        """Returns all keys as one state, which no longer changes. Use it to read keys that belong together."""
        self._bridge.check_alive()
        if self._reflection.is_closed:
            raise NotAppliedError("not applied: the mirror is closed; create a new one")
        return MappingProxyType(self._reflection.read())

    def __getitem__(self, key: str) -> Value:
        return self.snapshot()[key]

    def get(self, key: str, default: Value | None = None) -> Value | None:
        return self.snapshot().get(key, default)

    def __contains__(self, key: str) -> bool:
        return key in self.snapshot()

    def __len__(self) -> int:
        return len(self.snapshot())

    def items(self) -> ItemsView[str, Value]:
        """All keys with their values, from one state."""
        return self.snapshot().items()

    def __iter__(self) -> NoReturn:
        # Otherwise `dict(mirror)` would read each value from another state.
        raise TypeError("a mirror changes while you iterate; use its items() or its snapshot()")

    def __repr__(self) -> str:
        return f"<{type(self).__name__}, confirmed {self.age:.1f} s ago; snapshot() has its keys>"

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        """Stops the updates. So does closing the client, or dropping the mirror."""
        await self._bridge.tidy(self._reflection.close)
