"""Reads the events of a watch, and continues on another server when a stream ends."""

import asyncio
from collections import deque

import httpx

from .._core.errors import Error, RefusedError
from .._core.events import Cursor, Event
from .._core.request import query
from .engine import Engine
from .tasks import log
from .transport import STATUS

_RECONNECT_PAUSE = 0.05


class Feed:
    """A task of its own reads the stream, so a caller who stops waiting loses nothing."""

    def __init__(self, engine: Engine, cursor: Cursor, timeout: float) -> None:
        self._engine = engine
        self._cursor = cursor
        self._timeout = timeout
        self._reader: asyncio.Task[Error] | None = None
        self._wanted = asyncio.Event()
        self._changed = asyncio.Event()
        # The events of at most one chunk, and positions without one. Any thread may take from it.
        self.items: deque[Event | str] = deque()
        self.is_closed = False

    async def begin(self) -> str:
        """Fixes the position of a watch that has none. Otherwise a retry would begin later."""
        if self._cursor.position is None:
            revision = await self._revision()
            self._cursor.position = self._cursor.position or str(revision)
        return self._cursor.position

    async def _revision(self) -> int:
        transport = self._engine.transport
        try:
            return int((await transport.query(query("counter", "get", {}), self._timeout))["revision"])
        except RefusedError as error:
            if error.code not in ("forbidden", "unknown_service"):
                raise
        # The second choice, because it waits for servers that are down, and may be outdated.
        status = await transport.query(STATUS, self._timeout)
        return max(int(server.get("revision") or 0) for server in status["servers"])

    async def fill(self) -> None:
        """Waits until there are items, or the watch is closed. After an error, it can be called again."""
        while not self.items and not self.is_closed:
            if self._reader is None:
                self._reader = self._engine.tasks.spawn(self._read())
                self._reader.add_done_callback(lambda _: self._changed.set())
            elif self._reader.done():
                reader, self._reader = self._reader, None
                raise reader.result()
            self._wanted.set()
            self._changed.clear()
            await self._changed.wait()

    async def close(self) -> None:
        self.stop()
        if self._reader:
            await asyncio.wait([self._reader], timeout=self._timeout)

    def stop(self) -> None:
        self.is_closed = True
        if self._reader:
            self._reader.cancel()

    async def _read(self) -> Error:
        transport = self._engine.transport
        while True:
            retries = transport.retries(is_poll=True)
            try:
                response: httpx.Response = await transport.call(self._cursor.request(), self._timeout, retries)
            except Error as error:
                return error
            try:
                await transport.know_members()
                async for chunk in response.aiter_raw():
                    await self._deliver(self._cursor.read(chunk))
            except (httpx.TransportError, OSError, ValueError) as error:
                log.debug("watch interrupted, resuming: %s: %r", retries.server, error)
            finally:
                await response.aclose()
            transport.broke(retries.server)
            await asyncio.sleep(_RECONNECT_PAUSE)

    async def _deliver(self, items: list[Event | str]) -> None:
        if items:
            self.items.extend(items)
            self._wanted.clear()
            self._changed.set()
            await self._wanted.wait()
