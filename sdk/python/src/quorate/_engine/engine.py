"""What a client has in one process, or on one event loop: connections, a session, and background tasks."""

import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial

from .._runtime import uwsgi
from .._runtime.base import Runtime, Step, Stopped, Task, log, open_files_max
from .._runtime.waits import Flag, Slots
from .cluster import Cluster
from .commands import Commands
from .inheritance import Inheritance
from .sessions import Sessions
from .transport import Transport

# How long a program that gives up or exits waits to end a lease or session, which also expires by itself.
FAREWELL = 2.0
# The number of tasks that help `close` to end them.
_FAREWELL_TASKS = 16

# Takes a time limit.
Release = Callable[[float], Awaitable[None]]


class Engine:
    def __init__(self, runtime: Runtime, cluster: Cluster) -> None:
        self.runtime = runtime
        self.cluster = cluster
        self.transport = Transport(runtime, cluster)
        self._sessions = Sessions(runtime, self.transport, cluster.session_ttl_ms)
        commands = Commands(runtime, self.transport, self._sessions)
        self.inheritance = Inheritance(cluster.inherited, self.transport, commands)
        self.command = self.inheritance.run if cluster.inherited.fences else commands.run
        self.is_closing = False
        # What `close` calls first, because a worker needs the session and its fences for its last reports.
        self.workers: set[Release] = set()
        # What `close` calls to give back the locks and leases.
        self.releases: set[Release] = set()
        # The claims of locks, oldest first. Their polls may take half of the open files, and renewals a quarter.
        self.claims: dict[object, None] = {}
        self.renewals = Slots(runtime, open_files_max() // 4)

    def renew(self, step: Step, after: float) -> Task:
        """Starts the task that keeps a lease."""
        task = self.runtime.spawn(step, after=after)
        if not uwsgi.warns_of_renewals() and not self.runtime.runs_tasks:
            log.warning("lease will not be renewed: Python cannot start a thread; call the client before main returns")
        return task

    async def close(self) -> None:
        """Ends the workers, the leases and the session, and then all calls, tasks and sockets."""
        was_closing, self.is_closing = self.is_closing, True
        try:
            with suppress(Stopped):
                # The end of the first `close` ends this sleep.
                await (self.runtime.sleep(FAREWELL) if was_closing else self._release_all())
        finally:
            self._sessions.is_closed = True
            await self.runtime.close()

    async def _release_all(self) -> None:
        await self._release(*self.workers.copy())
        self._sessions.is_closed = True
        await self._release(self._sessions.end, *self.releases.copy())

    async def _release(self, *releases: Release) -> None:
        deadline = time.monotonic() + FAREWELL
        queue = [(release, Flag(self.runtime)) for release in releases]
        flags = [done for _, done in queue]
        for _ in range(min(len(queue) - 1, _FAREWELL_TASKS)):
            self.runtime.spawn(partial(_release_each, queue, deadline))
        await _release_each(queue, deadline)
        for done in flags:
            await done.wait(deadline - time.monotonic())


async def _release_each(queue: list[tuple[Release, Flag]], deadline: float) -> None:
    while True:
        try:
            release, done = queue.pop()
        except IndexError:
            return
        await release(deadline - time.monotonic())
        done.set()
