"""An event and a semaphore for both runtimes. They hold no lock, so a signal handler may use them."""

import math
from collections.abc import Awaitable, Callable
from typing import TypeVar

from typing_extensions import TypeVarTuple, Unpack

from .base import Runtime, Waiter

T = TypeVar("T")
Args = TypeVarTuple("Args")


class Flag:
    """Like `threading.Event`."""

    def __init__(self, runtime: Runtime) -> None:
        self._runtime = runtime
        self._waiters: set[Waiter] = set()
        self.is_set = False

    def set(self) -> None:
        self.is_set = True
        for waiter in self._waiters.copy():
            waiter.wake()

    def clear(self) -> None:
        self.is_set = False

    async def wait(self, timeout: float = math.inf) -> bool:
        waiter = self._runtime.waiter()
        try:
            self._waiters.add(waiter)
            if not self.is_set:
                await waiter.wait(timeout)
        finally:
            self._waiters.discard(waiter)
        return self.is_set


class NoSlotError(Exception):
    """No slot became free in time."""


class _Ticket:
    waiter: Waiter | None = None


class Slots:
    """A fair semaphore. The first tickets of its queue have the slots, so there is no count to get wrong."""

    def __init__(self, runtime: Runtime, count: int = 1) -> None:
        self._runtime = runtime
        self._count = count
        self._queue: list[_Ticket] = []

    async def run(
        self, work: Callable[[Unpack[Args]], Awaitable[T]], *args: Unpack[Args], timeout: float = math.inf
    ) -> T:
        """Waits up to `timeout` for a slot, and does the work in it."""
        ticket = _Ticket()
        try:
            self._queue.append(ticket)
            if len(self._queue) > self._count:
                await self._wait(ticket, timeout)
            result = await work(*args)
            self._leave(ticket)
        except BaseException:
            self._leave(ticket)
            raise
        return result

    async def _wait(self, ticket: _Ticket, timeout: float) -> None:
        ticket.waiter = waiter = self._runtime.waiter()
        if ticket not in self._queue[: self._count]:
            await waiter.wait(timeout)
        ticket.waiter = None
        if ticket not in self._queue[: self._count]:
            raise NoSlotError

    def _leave(self, ticket: _Ticket) -> None:
        if ticket in self._queue:
            self._queue.remove(ticket)
        for other in self._queue[: self._count]:
            if waiter := other.waiter:
                waiter.wake()
