"""Reads the events of a watch, and continues on another server when a stream ends or goes silent."""

from .._core.errors import RefusedError
from .._core.events import Cursor, Event
from .._core.request import query
from .._runtime.base import SilenceError, WireError, log
from .connection import Connection
from .engine import Engine
from .patience import Patience
from .transport import STATUS

_RECONNECT_PAUSE = 0.05
# The longest silence of a server that has agreed to send something each second, and of one that has not.
_SILENCE = 1.5
_SILENCE_MAX = 20


class Stream:
    """It has one reader at a time."""

    def __init__(self, engine: Engine, cursor: Cursor, timeout: float) -> None:
        self._engine = engine
        self._cursor = cursor
        self._timeout = timeout
        self._connection: Connection | None = None
        self._server = ""
        self._silence = _SILENCE
        self._has_heard = False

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

    async def read(self) -> list[Event | str]:
        """Waits for the next bytes. Returns the events that they complete, and positions without one."""
        try:
            connection = self._connection or await self._connect()
            try:
                return await self._receive(connection)
            except (WireError, ValueError) as error:
                log.debug("watch interrupted, resuming: %s: %r", self._server, error)
                is_silent = isinstance(error, SilenceError)
        except BaseException:
            self.close()
            raise
        self.close()
        self._engine.transport.broke(self._server, connection, is_silent=is_silent)
        if is_silent:
            # A slow link, or a proxy that buffers, must not starve the watch.
            self._silence = _SILENCE if self._has_heard else min(self._silence * 2, _SILENCE_MAX)
        await self._engine.runtime.sleep(_RECONNECT_PAUSE)
        return []

    async def _connect(self) -> Connection:
        transport, patience = self._engine.transport, Patience(self._engine.runtime, "watch", self._cursor.service)
        while True:
            retries = transport.retries(is_poll=True)
            try:
                connection: Connection = await transport.call(self._cursor.request(), self._timeout, retries)
            except RefusedError as error:
                if error.code != "unauthenticated" or error.is_lasting:
                    raise
                await patience.pause(error)
            else:
                self._connection, self._server, self._has_heard = connection, retries.server, False
                await transport.know_members()
                return connection

    async def _receive(self, connection: Connection) -> list[Event | str]:
        response = connection.response
        if not response.body:
            if response.is_complete:
                raise WireError("the server has ended the stream")
            is_lively = "keep-alive=1" in response.header(b"preference-applied")
            await connection.receive(self._silence if is_lively else _SILENCE_MAX)
            self._has_heard = True
        chunk = bytes(response.body)
        response.body.clear()
        return self._cursor.read(chunk)

    def close(self) -> None:
        connection, self._connection = self._connection, None
        if connection:
            connection.socket.close()
