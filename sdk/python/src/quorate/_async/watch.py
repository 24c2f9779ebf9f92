"""Watches."""

import weakref
from typing import Generic, TypeVar, cast

from typing_extensions import Self

from .._core.errors import NotAppliedError
from .._core.events import Cursor, Event
from .._engine.feed import Feed
from .caller import AsyncCaller

E = TypeVar("E", bound=Event)


class AsyncWatch(Generic[E]):
    """An iterator over events. It returns each one once and in order, even if servers fail.

    It waits for an event without a time limit. It fails if no server answers within the client's timeout,
    or with the code `compacted` if events after its position are no longer kept. After an error or an
    interruption, the next step continues at the same position.
    """

    def __init__(self, caller: AsyncCaller, cursor: Cursor) -> None:
        # The reference keeps the client open.
        self._caller = caller
        self._bridge = caller.bridges.here()
        self._feed = Feed(self._bridge.engine, cursor, caller.timeout)
        self._position = cursor.position
        weakref.finalize(self, self._bridge.soon, self._feed.stop).atexit = False
        # Only in _sync: self._begin()

    @property
    def position(self) -> str | None:
        """The position up to which all events were returned; None before the watch has begun."""
        return self._position

    async def __aenter__(self) -> Self:
        await self._begin()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> E:
        await self._begin()
        while not self._feed.is_closed:
            try:
                item = self._feed.items.popleft()
            except IndexError:
                item = None
            if item is None:
                await self._fill()
            elif isinstance(item, Event):
                self._position = item.position
                return cast(E, item)
            else:
                self._position = item
        raise StopAsyncIteration

    async def close(self) -> None:
        """Ends the watch, and a loop over it. So does closing the client, or dropping the watch."""
        await self._bridge.tidy(self._feed.close)

    async def _fill(self) -> None:
        try:
            await self._caller.resolve(self._bridge)
            await self._bridge.run(self._feed.fill)
        except NotAppliedError:
            if not self._bridge.engine.is_closing:
                raise
            self._feed.is_closed = True

    async def _begin(self) -> None:
        if self._position is None:
            await self._caller.resolve(self._bridge)
            self._position = await self._bridge.run(self._feed.begin)
