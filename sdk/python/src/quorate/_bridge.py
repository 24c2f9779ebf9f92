"""Connects callers to an engine: `AsyncClient` awaits it, and `Client` runs it on the caller's thread."""

from __future__ import annotations

import asyncio
import atexit
import contextvars
import inspect
import os
import threading
import weakref
from collections.abc import Awaitable, Callable, Coroutine, Hashable
from contextlib import suppress
from functools import partial
from typing import Any, Generic, TypeVar

from typing_extensions import TypeVarTuple, Unpack

from ._core.errors import NotAppliedError, closed
from ._core.job import Job
from ._core.session import Command
from ._engine.cluster import Cluster
from ._engine.engine import Engine
from ._engine.renewals import CLOCK_CHECK
from ._runtime.base import Runtime, Stopped
from ._runtime.blocking import drive, green_thread
from ._runtime.exits import watch_exits
from ._runtime.loop import LoopRuntime
from ._runtime.threads import ThreadRuntime

T = TypeVar("T")
Args = TypeVarTuple("Args")
Handler = Callable[[Job], object]
AsyncHandler = Callable[[Job], Awaitable[object]]


class _Base:
    """An engine. After a fork, the child leaves it alone, because it is the parent's."""

    def __init__(self, cluster: Cluster, runtime: Runtime) -> None:
        self.engine = Engine(runtime, cluster)
        self._pid = os.getpid()

    @property
    def is_alive(self) -> bool:
        return self._pid == os.getpid() and not self.engine.runtime.is_closed

    def check_alive(self) -> None:
        if self.is_alive:
            return
        if self._pid != os.getpid():
            raise NotAppliedError("not applied: this belongs to the parent process; create it after the fork")
        raise closed()


def _abandon(task: asyncio.Task[Any]) -> None:
    task.cancel()
    # Otherwise asyncio logs an error that coincides with the cancellation.
    task.add_done_callback(lambda task: task.cancelled() or task.exception())


class AsyncBridge(_Base):
    """For the tasks of one event loop."""

    AWAITS = True

    def __init__(self, cluster: Cluster) -> None:
        self._runtime = LoopRuntime(self.close)
        self._loop = self._runtime.loop
        self._closing: asyncio.Task[None] | None = None
        self._started: set[asyncio.Task[None]] = set()
        super().__init__(cluster, self._runtime)
        self.command = self.engine.command

    @staticmethod
    def place() -> Hashable:
        """Callers in the same place share a bridge."""
        return os.getpid(), asyncio.get_running_loop()

    @property
    def is_alive(self) -> bool:
        return super().is_alive and not self._loop.is_closed()

    @property
    def is_disposable(self) -> bool:
        """Not a parent's, because the destructors of its transports would act on the parent's loop."""
        return self._loop.is_closed()

    def soon(self, callback: Callable[[], object]) -> None:
        """Calls `callback` on the engine's loop, if that still runs. It is safe in a signal handler."""
        if self.is_alive:
            with suppress(RuntimeError):
                self._loop.call_soon_threadsafe(callback)

    async def run(self, work: Callable[[Unpack[Args]], Coroutine[Any, Any, T]], *args: Unpack[Args]) -> T:
        self.check_alive()
        try:
            return await work(*args)
        except Stopped:
            raise closed() from None

    async def tidy(self, work: Callable[[Unpack[Args]], Coroutine[Any, Any, None]], *args: Unpack[Args]) -> None:
        """Like `run`, but the work continues without its caller, and is needless without the engine."""

        async def alone() -> None:
            with suppress(Stopped):
                await work(*args)

        if self.is_alive:
            await asyncio.wait([self._runtime.start(alone())])

    async def attend(self, handler: AsyncHandler, job: Job) -> object:
        """Runs a handler, and cancels it if its job is lost."""

        async def handle() -> tuple[object, SystemExit | None]:
            watch_exits(job)
            try:
                result: Any = handler(job)
                # A plain function has done its work by now, so failing would only repeat it.
                return (await result if inspect.isawaitable(result) else result), None
            except SystemExit as exit:
                # In a task, it would end the loop before the attempt is counted.
                return None, exit

        task = asyncio.create_task(handle())
        lost: asyncio.Future[Any] = self._loop.create_future()
        job._on_loss = lost.cancel
        try:
            while not task.done() and not job.lost:
                timeout = min(job._timer.remaining, CLOCK_CHECK)
                await asyncio.wait([task, lost], timeout=timeout, return_when=asyncio.FIRST_COMPLETED)
        finally:
            if not task.done():
                _abandon(task)
                await asyncio.wait([task])
        if task.cancelled() and not job._is_void:
            raise RuntimeError("the handler was cancelled")
        result, exit = (None, None) if task.cancelled() else task.result()
        if exit:
            raise exit
        if not job._has_seen_loss and not task.cancelled():
            # The handler has returned before a loss could reach it, so the cluster decides.
            job._lost_at = None
        return result

    def start(self, work: Callable[[Unpack[Args]], Coroutine[Any, Any, None]], *args: Unpack[Args]) -> None:
        """Runs the program's own code beside the caller. Closing the client does not wait for it."""
        task = asyncio.create_task(work(*args))
        self._started.add(task)
        task.add_done_callback(self._started.discard)

    def close_soon(self) -> None:
        self.soon(self._begin_to_close)

    def _begin_to_close(self) -> asyncio.Task[None]:
        if self._closing is None or self._closing.cancelled():
            self._closing = asyncio.create_task(self.engine.close())
        return self._closing

    async def close(self) -> None:
        if self._pid == os.getpid() and self._loop is asyncio.get_running_loop():
            await asyncio.wait([self._begin_to_close()])
        else:
            self.close_soon()


class Bridge(_Base):
    """For the threads of one process, or the greenlets of one thread."""

    AWAITS = False
    # The thread that has closed all bridges at exit. Exit handlers that run later get new ones.
    exiting: int | None = None

    def __init__(self, cluster: Cluster) -> None:
        self._runtime = ThreadRuntime()
        super().__init__(cluster, self._runtime)
        _OPEN.add(self)

    @staticmethod
    def place() -> Hashable:
        """Under gevent or eventlet, tasks are greenlets, which run only while their own thread waits."""
        is_late = Bridge.exiting is not None and Bridge.exiting == threading.get_ident()
        return os.getpid(), green_thread(), is_late

    @property
    def is_disposable(self) -> bool:
        return self._pid != os.getpid()

    def soon(self, callback: Callable[[], object]) -> None:
        """Calls `callback`, if the engine still runs. It is safe in a signal handler."""
        if self.is_alive:
            callback()

    def command(self, command: Command) -> Any:
        return drive(self.engine.command(command))

    def run(self, work: Callable[[Unpack[Args]], Coroutine[Any, Any, T]], *args: Unpack[Args]) -> T:
        self.check_alive()
        try:
            return drive(work(*args))
        except Stopped:
            raise closed() from None

    def tidy(self, work: Callable[[Unpack[Args]], Coroutine[Any, Any, None]], *args: Unpack[Args]) -> None:
        """Like `run`, for work that is needless without the engine."""
        if self.is_alive:
            with suppress(Stopped):
                drive(work(*args))

    def attend(self, handler: Handler, job: Job) -> object:
        """Runs a handler. A thread cannot be cancelled, so the handler has to look at `job.lost`."""
        return handler(job)

    def start(self, work: Callable[[Unpack[Args]], None], *args: Unpack[Args]) -> None:
        """Runs the program's own code on a pooled thread, with empty context variables as in a new thread.

        A copy would share their objects, such as a database session, among all handlers.
        """
        context = contextvars.Context()

        async def step() -> None:
            context.run(work, *args)

        self._runtime.spawn(step, is_long=True)

    def close_soon(self) -> None:
        """For a finalizer, which must not wait."""
        self.soon(partial(self._runtime.spawn, self._close))

    def close(self) -> None:
        self.tidy(self._close)

    async def _close(self) -> None:
        try:
            await self.engine.close()
        finally:
            _OPEN.discard(self)


_OPEN: set[Bridge] = set()


@atexit.register
def _close_at_exit() -> None:
    Bridge.exiting = threading.get_ident()
    for bridge in _OPEN.copy():
        bridge.close()


def _forget_after_fork() -> None:
    """Greenlets survive a fork. Those of the child must not read what the servers send to the parent."""
    while _OPEN:
        _OPEN.pop()._runtime.root.close_sockets()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_forget_after_fork)


B = TypeVar("B", Bridge, AsyncBridge)


def _close_soon(bridges: dict[Hashable, B]) -> None:
    for bridge in list(bridges.values()):
        bridge.close_soon()


class Bridges(Generic[B]):
    """The bridges of a client: one for each process and event loop that uses it, made on first use.

    There is no lock here, because a fork could copy it while another thread holds it.
    """

    def __init__(self, kind: type[B], cluster: Cluster) -> None:
        self.cluster = cluster
        self._kind: type[B] = kind
        self._bridges: dict[Hashable, B] = {}
        # At exit, this would close the client before the program's own handlers have run.
        weakref.finalize(self, _close_soon, self._bridges).atexit = False
        self._is_closed = False

    def here(self) -> B:
        if self._is_closed:
            raise closed()
        place = self._kind.place()
        if (bridge := self._bridges.get(place)) is None:
            for old, other in self._bridges.copy().items():
                if other.is_disposable:
                    self._bridges.pop(old, None)
            new = self._kind(self.cluster)
            bridge = self._bridges.setdefault(place, new)
            if bridge is not new or self._is_closed:
                new.close_soon()
        return bridge

    def shut(self) -> list[B]:
        """Refuses further calls, and returns the bridges, which the caller closes."""
        self._is_closed = True
        return list(self._bridges.values())
