"""The connections to one address."""

import ssl
import time
from collections import deque
from contextlib import suppress

from .._runtime.base import Endpoint, Runtime, SilenceError, Socket, WireError
from .connection import Connection
from .names import Name

_IDLE_MAX = 64
# Servers keep an idle connection longer, so no request uses one that is being closed.
_IDLE_SECONDS = 30
# The limit to connect, as a part of the attempt's. By default, it ends before TCP repeats a lost SYN.
_CONNECT_FIRST = 0.8
_CONNECT_GROWTH_MAX = 8


class Pool:
    """Holds only idle connections, so a request that is cancelled cannot spoil it."""

    def __init__(self, runtime: Runtime, name: Name, attempt_timeout: float) -> None:
        self._runtime = runtime
        self._name = name
        self._idle: deque[Connection] = deque()
        self._first_limit = self._limit = attempt_timeout * _CONNECT_FIRST
        # The sockets of attempts that should start again if this address turns out to hang.
        self.movable: set[Socket] = set()

    def take(self) -> Connection | None:
        while True:
            try:
                connection = self._idle.pop()
            except IndexError:
                return None
            # On a connection that the server has closed, a command would get an unknown outcome.
            if time.monotonic() - connection.idle_since < _IDLE_SECONDS and connection.socket.is_quiet():
                return connection
            connection.socket.close()

    def give_back(self, connection: Connection) -> None:
        response = connection.response
        is_reusable = response.is_complete and response.keeps_alive and len(self._idle) < _IDLE_MAX
        response.reset()
        if is_reusable:
            connection.idle_since = time.monotonic()
            self._idle.append(connection)
        else:
            connection.socket.close()

    def trim(self, idle_for: float = _IDLE_SECONDS) -> None:
        with suppress(IndexError):
            while time.monotonic() - self._idle[0].idle_since >= idle_for:
                self._idle.popleft().socket.close()

    def avoid(self, connection: Connection) -> None:
        """Makes the next attempt connect anew, so that a name or a proxy can lead it to another server."""
        self._name.avoid(connection.endpoint)
        self.trim(0)

    def move_attempts(self) -> None:
        for socket in self.movable.copy():
            socket.close()

    async def open(self, tls: ssl.SSLContext | None, deadline: float) -> Connection:
        """Tries each endpoint of the name, until one connects or one takes too long."""
        lookup_deadline = min(time.monotonic() + self._first_limit, deadline)
        *others, last = await self._name.resolve(self._runtime, lookup_deadline)
        for endpoint in others:
            try:
                return await self._connect(endpoint, tls, deadline)
            except SilenceError:
                raise
            except WireError:
                continue
        return await self._connect(last, tls, deadline)

    async def _connect(self, endpoint: Endpoint, tls: ssl.SSLContext | None, deadline: float) -> Connection:
        started, limit = time.monotonic(), self._limit
        until = min(started + limit, deadline)
        connection = Connection(self._runtime.socket(), endpoint)
        try:
            self.movable.add(connection.socket)
            await connection.socket.connect(endpoint, until - started)
            if tls:
                await connection.secure(tls, self._name.host, until)
        except BaseException as error:
            connection.socket.close()
            if isinstance(error, WireError | ssl.SSLError):
                self._name.avoid(endpoint)
            if isinstance(error, SilenceError) and until < deadline:
                self._limit = min(limit * 2, self._first_limit * _CONNECT_GROWTH_MAX)
            raise
        finally:
            self.movable.discard(connection.socket)
        if time.monotonic() - started < self._first_limit / 2:
            self._limit = self._first_limit
        return connection
