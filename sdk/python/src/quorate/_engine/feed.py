"""Hands the events of a stream to callers who may stop waiting at any time."""

import math
from collections import deque

from .._core.errors import Error
from .._core.events import Cursor, Event
from .._runtime.waits import Flag
from .engine import Engine
from .stream import Stream

# The time after which a caller asks again, in case the reader got no thread.
_PATIENCE = 1


class Feed:
    """A task reads the stream, and only on demand. So a caller who is interrupted loses nothing."""

    def __init__(self, engine: Engine, cursor: Cursor, timeout: float) -> None:
        self._stream = Stream(engine, cursor, timeout)
        self._reader = engine.runtime.spawn(self._read, after=math.inf, is_long=True)
        self._changed = Flag(engine.runtime)
        self._error: Error | None = None
        self.begin = self._stream.begin
        # The events of at most one chunk, and positions without one. Any thread may take from it.
        self.items: deque[Event | str] = deque()
        self.is_closed = False

    async def fill(self) -> None:
        """Waits until there are items, or the watch is closed. After an error, it can be called again."""
        while True:
            self._changed.clear()
            if self.items or self.is_closed:
                return
            if error := self._error:
                self._error = None
                raise error
            self._reader.demand()
            await self._changed.wait(_PATIENCE)

    async def close(self) -> None:
        self.stop()

    def stop(self) -> None:
        self.is_closed = True
        self._reader.cancel()
        self._stream.close()
        self._changed.set()

    async def _read(self) -> float:
        try:
            while not self.items and not self._error and not self.is_closed:
                self.items.extend(await self._stream.read())
        except Error as error:
            self._error = error
        if self.is_closed:
            self._stream.close()
        self._changed.set()
        return math.inf
