"""What a client has on one event loop: connections, a session, and background tasks."""

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any

from .._core.servers import Servers
from .._core.session import Command
from .._settings import Access
from .commands import Commands
from .http import Http
from .tasks import Tasks
from .transport import Transport

# How long a program that gives up or exits waits to end a lease or session, which also expires by itself.
FAREWELL = 2.0


@dataclass(frozen=True)
class Cluster:
    """What all engines of a client share."""

    access: Access
    servers: Servers
    attempt_timeout: float
    session_ttl_ms: int


class Engine:
    def __init__(self, cluster: Cluster) -> None:
        self.tasks = Tasks()
        http = Http(cluster.access, cluster.servers, self.tasks, cluster.attempt_timeout)
        self.transport = Transport(http, cluster.servers, self.tasks, cluster.attempt_timeout)
        self.commands = Commands(self.transport, self.tasks, cluster.session_ttl_ms)
        # What `close` calls to give back the locks. Each takes a time limit.
        self.releases: set[Callable[[float], Awaitable[None]]] = set()
        self.closed = asyncio.Event()
        self._closing: asyncio.Task[None] | None = None

    async def command(self, command: Command) -> Any:
        woken = asyncio.get_running_loop().create_future()
        self.commands.submit(command, lambda: None if woken.done() else woken.set_result(None))
        try:
            await woken
        finally:
            command.done = True
        return command.result()

    @property
    def is_closing(self) -> bool:
        return self._closing is not None

    def close(self) -> None:
        """Begins to close. `closed` is set at the end."""
        self._closing = self._closing or asyncio.create_task(self._close())

    async def _close(self) -> None:
        try:
            await asyncio.gather(*(release(FAREWELL) for release in self.releases), self.commands.close(FAREWELL))
        finally:
            await self.tasks.close()
            self.closed.set()
