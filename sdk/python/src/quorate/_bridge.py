"""Connects callers to an engine. This is all that differs between `Client` and `AsyncClient`.

`AsyncClient` runs its engine on the caller's event loop. `Client` runs it on a thread of its own, where
Python raises no KeyboardInterrupt, so Ctrl-C never stops the engine in the middle of a change.
"""

from __future__ import annotations

import asyncio
import atexit
import inspect
import os
import threading
import weakref
from collections import deque
from collections.abc import Awaitable, Callable, Coroutine, Hashable
from contextlib import suppress
from functools import partial
from typing import Any, Generic, TypeVar

from typing_extensions import TypeVarTuple, Unpack

from ._core.errors import NotAppliedError, closed
from ._core.job import Job
from ._core.session import Command
from ._engine.engine import Cluster, Engine

T = TypeVar("T")
Args = TypeVarTuple("Args")
Handler = Callable[[Job], object]
AsyncHandler = Callable[[Job], Awaitable[object]]

# The longest uninterrupted wait, in seconds. On Windows, Ctrl-C does not end a wait.
_TICK = 0.1


class _Base:
    """An engine and its event loop. After a fork, the child leaves both alone: they are the parent's."""

    def __init__(self, cluster: Cluster, loop: asyncio.AbstractEventLoop) -> None:
        self.engine = Engine(cluster)
        self._loop = loop
        self._pid = os.getpid()

    @staticmethod
    def place() -> Hashable:
        """Callers in the same place share a bridge."""
        return os.getpid()

    @property
    def is_alive(self) -> bool:
        return self._pid == os.getpid() and not self.engine.closed.is_set() and not self._loop.is_closed()

    def soon(self, callback: Callable[[], object]) -> None:
        """Calls `callback` on the engine's loop, if that still runs. It is safe in a signal handler."""
        if self._pid == os.getpid():
            with suppress(RuntimeError):
                self._loop.call_soon_threadsafe(callback)

    def _check(self) -> None:
        if self._pid != os.getpid():
            raise NotAppliedError("not applied: this belongs to the parent process; create it after the fork")
        if not self.is_alive:
            raise closed()


def _result(task: asyncio.Task[T]) -> T:
    if task.cancelled():
        raise closed()
    return task.result()


def _abandon(task: asyncio.Task[Any]) -> None:
    task.cancel()
    # Otherwise asyncio logs an error that coincides with the cancellation.
    task.add_done_callback(lambda task: task.cancelled() or task.exception())


async def _finish_generators() -> None:
    """A response that was not read to its end leaves generators of httpx, which asyncio closes in tasks."""
    await asyncio.get_running_loop().shutdown_asyncgens()
    while True:
        await asyncio.sleep(0)
        if not (others := asyncio.all_tasks() - {asyncio.current_task()}):
            return
        await asyncio.wait(others)


class AsyncBridge(_Base):
    """For the tasks of one event loop."""

    AWAITS = True

    def __init__(self, cluster: Cluster) -> None:
        super().__init__(cluster, asyncio.get_running_loop())

    @staticmethod
    def place() -> Hashable:
        return os.getpid(), asyncio.get_running_loop()

    async def command(self, command: Command) -> Any:
        return await self.engine.command(command)

    async def run(self, work: Callable[[Unpack[Args]], Coroutine[Any, Any, T]], *args: Unpack[Args]) -> T:
        self._check()
        task = self.engine.tasks.spawn(work(*args))
        try:
            await asyncio.wait([task])
        except BaseException:
            _abandon(task)
            raise
        return _result(task)

    async def tidy(self, work: Callable[[Unpack[Args]], Coroutine[Any, Any, None]], *args: Unpack[Args]) -> None:
        """Like `run`, but the work continues without its caller, and is needless without the engine."""
        if self.is_alive:
            await asyncio.wait([self.engine.tasks.spawn(work(*args))])

    async def attend(self, handler: AsyncHandler, job: Job) -> object:
        """Runs a handler, and cancels it if its job is lost."""

        async def handle() -> object:
            result: Any = handler(job)
            # A plain function has done its work by now, so failing would only repeat it.
            return await result if inspect.isawaitable(result) else result

        task = asyncio.create_task(handle())
        try:
            while not task.done() and not job.lost:
                await asyncio.wait([task], timeout=_TICK)
        finally:
            if not task.done():
                _abandon(task)
                await asyncio.wait([task])
        if task.cancelled() and not job.lost:
            raise RuntimeError("the handler was cancelled")
        return None if task.cancelled() else task.result()

    async def close(self) -> None:
        self.soon(self.engine.close)
        if self.is_alive and self._loop is asyncio.get_running_loop():
            await self.engine.closed.wait()


class Bridge(_Base):
    """For the threads of one process."""

    AWAITS = False

    def __init__(self, cluster: Cluster) -> None:
        super().__init__(cluster, asyncio.new_event_loop())
        self._inbox: deque[tuple[Command, threading.Lock]] = deque()
        # The callers that have their outcome, and are not woken yet.
        self._answered: deque[threading.Lock] = deque()
        self._is_rung = False
        self._thread = threading.Thread(target=self._serve, name="quorate", daemon=True)
        self._thread.start()

    def _serve(self) -> None:
        _RUNNING.add(self)
        try:
            self._loop.run_until_complete(self.engine.closed.wait())
            self._loop.run_until_complete(_finish_generators())
        finally:
            self._loop.close()
            _RUNNING.discard(self)

    def command(self, command: Command) -> Any:
        """Hands a command over in the inbox. This is the hot path, so it needs no task and no future."""
        self._check_thread()
        woken = threading.Lock()
        woken.acquire()
        try:
            self._inbox.append((command, woken))
            self._ring()
            while not woken.acquire(timeout=_TICK) and not command.done:
                if not self.is_alive and not command.done:
                    self._check()
                self._recover()
            self._wake_next()
        except BaseException:
            command.done = True
            self._recover()
            raise
        return command.result()

    def _ring(self) -> None:
        """Wakes the loop for the inbox, unless more callers are about to resume, and to call again."""
        if self._inbox and not self._answered and not self._is_rung:
            self._is_rung = True
            self.soon(self._drain)

    def _drain(self) -> None:
        self._is_rung = False
        while self._inbox:
            command, woken = self._inbox.popleft()
            self.engine.commands.submit(command, partial(self._answer, woken))

    def _answer(self, woken: threading.Lock) -> None:
        if not self._answered:
            self._loop.call_soon(self._wake_next)
        self._answered.append(woken)

    def _wake_next(self) -> None:
        """Each caller wakes the next one. If all woke at once, they would only fight for the GIL."""
        try:
            self._answered.popleft().release()
        except IndexError:
            self._ring()

    def _recover(self) -> None:
        """Does what a caller may have left undone, because Ctrl-C can stop it at any point."""
        while self._answered:
            self._wake_next()
        if self._inbox or self._is_rung:
            self.soon(self._drain)

    def run(self, work: Callable[[Unpack[Args]], Coroutine[Any, Any, T]], *args: Unpack[Args]) -> T:
        self._check()
        self._check_thread()
        started: list[asyncio.Task[T]] = []
        try:
            self._wait(self._start(lambda: work(*args), started))
        except BaseException:
            self.soon(lambda: _abandon(started[0]) if started else None)
            raise
        return _result(started[0])

    def tidy(self, work: Callable[[Unpack[Args]], Coroutine[Any, Any, None]], *args: Unpack[Args]) -> None:
        """Like `run`, but the work continues without its caller, and is needless without the engine."""
        with suppress(NotAppliedError):
            self._check()
            woken = self._start(lambda: work(*args), [])
            if not self._is_own_thread():
                self._wait(woken)

    def _start(self, work: Callable[[], Coroutine[Any, Any, T]], started: list[asyncio.Task[T]]) -> threading.Lock:
        woken = threading.Lock()
        woken.acquire()

        def start() -> None:
            started.append(self.engine.tasks.spawn(work()))
            started[0].add_done_callback(lambda _: woken.release())

        self.soon(start)
        return woken

    def _is_own_thread(self) -> bool:
        """Log handlers and the garbage collector run the user's code there, where a wait would never end."""
        return threading.get_ident() == self._thread.ident

    def _check_thread(self) -> None:
        if self._is_own_thread():
            raise RuntimeError("a client cannot be called on its own thread, as in a handler of the logger `quorate`")

    def _wait(self, woken: threading.Lock) -> None:
        while not woken.acquire(timeout=_TICK):
            # The outcome may have come just before the engine ended.
            if not self.is_alive and woken.locked():
                self._check()

    def attend(self, handler: Handler, job: Job) -> object:
        """Runs a handler. A thread cannot be cancelled, so the handler has to look at `job.lost`."""
        return handler(job)

    def close(self) -> None:
        self.soon(self.engine.close)
        while self._pid == os.getpid() and self._thread.is_alive() and not self._is_own_thread():
            self._thread.join(_TICK)


_RUNNING: set[Bridge] = set()


@atexit.register
def _close_running() -> None:
    for bridge in list(_RUNNING):
        bridge.close()


B = TypeVar("B", Bridge, AsyncBridge)


def _close_soon(bridges: dict[Hashable, B]) -> None:
    for bridge in list(bridges.values()):
        bridge.soon(bridge.engine.close)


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
            for old, other in list(self._bridges.items()):
                if other._loop.is_closed():
                    self._bridges.pop(old, None)
            new = self._kind(self.cluster)
            bridge = self._bridges.setdefault(place, new)
            if bridge is not new or self._is_closed:
                new.soon(new.engine.close)
        return bridge

    def shut(self) -> list[B]:
        """Refuses further calls, and returns the bridges, which the caller closes."""
        self._is_closed = True
        return list(self._bridges.values())
