"""Wakes the threads of a batch one after the other. If all woke at once, they would only fight for the GIL."""

from collections import deque

from .._runtime.base import Runtime, Waiter
from .._runtime.waits import Flag

# After this time, all others wake at once, because a thread may have been interrupted in its turn.
_LIMIT = 0.02


class Relay:
    def __init__(self, runtime: Runtime) -> None:
        # The callers that have their outcome, and are not woken yet.
        self.turns: deque[Waiter] = deque()
        self._ended = Flag(runtime)

    async def run(self) -> None:
        """Wakes the first caller, and returns when all have resumed."""
        if not self.turns:
            return
        self._ended.clear()
        self.pass_on()
        await self._ended.wait(_LIMIT)
        while self.turns:
            self.pass_on()

    def pass_on(self) -> None:
        try:
            self.turns.popleft().wake()
        except IndexError:
            self._ended.set()
