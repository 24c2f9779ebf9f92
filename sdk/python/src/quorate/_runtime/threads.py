"""The runtime of `Client`: callers block, and background tasks run on daemon threads.

One thread keeps the schedule, and hands each step that is due to a pooled thread. So a task needs no
thread between its steps. `ThreadPoolExecutor` would refuse all work once the main thread has returned.
"""

from __future__ import annotations

import heapq
import itertools
import math
import os
import threading
import time
from collections import deque
from collections.abc import Callable, Coroutine
from contextlib import suppress
from functools import partial
from typing import Any, NamedTuple

from . import uwsgi
from .base import Runtime, Step, Stopped, Task, log
from .blocking import BlockingSocket, BlockingWaiter, RootScope, Scope, drive, green_thread, task_scope
from .waits import Flag

# The seconds after which a pooled thread without work ends.
_IDLE = 3
# The pause before a step that got no thread, or has crashed, is tried again.
_RETRY_PAUSE = 1
# How long `close` waits for a thread that runs the program's code, such as a log handler.
_JOIN_LIMIT = 2


class _Entry(NamedTuple):
    due: float
    number: int
    task: _Task
    # The entry is void once the task has run more often.
    runs: int


class ThreadRuntime(Runtime):
    blocks = True

    def __init__(self) -> None:
        self.root = RootScope()
        self._home = green_thread()
        self._threads: set[threading.Thread] = set()
        self._scheduler: dict[None, threading.Thread] = {}
        self._inbox: deque[_Entry] = deque()
        self._numbers = itertools.count()
        self._changed = Flag(self)
        self._asleep_until = math.inf
        self._idle: list[_Mailbox] = []

    def waiter(self) -> BlockingWaiter:
        return BlockingWaiter(self.root)

    def socket(self) -> BlockingSocket:
        return BlockingSocket(self.root)

    def spawn(self, step: Step, *, after: float = 0, is_long: bool = False) -> Task:
        task = _Task(self, step, is_long)
        self.schedule(task, after, 0)
        return task

    async def close(self) -> None:
        self.is_closed = True
        self.root.stop()
        if self._home != green_thread():
            return  # Greenlets of another thread may not run for a long time.
        deadline = time.monotonic() + _JOIN_LIMIT
        for thread in self._threads.copy():
            # It may be this thread, or one that has not started yet.
            with suppress(RuntimeError):
                thread.join(max(deadline - time.monotonic(), 0))

    def schedule(self, task: _Task, delay: float, runs: int) -> None:
        if delay == math.inf or self.is_closed:
            return
        self.runs_tasks = bool(self._scheduler) or self._start(self._keep_schedule)
        if not self.runs_tasks:
            task.is_woken = False
            return
        due = time.monotonic() + delay
        self._inbox.append(_Entry(due, next(self._numbers), task, runs))
        if due < self._asleep_until:
            self._changed.set()

    def _start(self, work: Callable[[], Coroutine[Any, Any, None]]) -> bool:
        def run() -> None:
            task_scope.set(None)
            with suppress(Stopped):
                drive(work())
                self._threads.discard(thread)
            if self.root.pid != os.getpid():
                # A greenlet that has survived a fork. `threading` has forgotten it, and would fail at its end.
                threading.Event().wait()

        if uwsgi.forbids_threads():
            self.lacks_threads = True
            return False
        thread = threading.Thread(target=run, name="quorate", daemon=True)
        self._threads.add(thread)
        try:
            thread.start()
        except RuntimeError:
            self._threads.discard(thread)
            self.lacks_threads = True
            return False
        self.lacks_threads = False
        return True

    async def _keep_schedule(self) -> None:
        # Several callers may have started a scheduler at once.
        if self._scheduler.setdefault(None, threading.current_thread()) is not threading.current_thread():
            return
        heap: list[_Entry] = []
        # A new thread waits for the GIL behind all busy ones. So renewals go between the starts of long steps.
        long: deque[_Task] = deque()
        while True:
            self._changed.clear()
            while self._inbox:
                heapq.heappush(heap, self._inbox.popleft())
            while heap and heap[0].due <= time.monotonic():
                entry = heapq.heappop(heap)
                if entry.runs != entry.task.runs or entry.task.scope.is_stopped:
                    continue
                if entry.task.is_long:
                    long.append(entry.task)
                else:
                    self._hand_over(entry.task)
            if long and not self.is_closed:
                self._hand_over(long.popleft())
                continue
            self._asleep_until = heap[0].due if heap else math.inf
            if not self._inbox:
                await self._changed.wait(self._asleep_until - time.monotonic())

    def _hand_over(self, task: _Task) -> None:
        try:
            mailbox = self._idle.pop()
        except IndexError:
            pass
        else:
            mailbox.task = task
            mailbox.filled.set()
            return
        if self._start(partial(self._work, task)):
            return
        if task.is_long:
            self.schedule(task, _RETRY_PAUSE, task.runs)
        else:
            task.run()

    async def _work(self, task: _Task) -> None:
        while True:
            task.run()
            mailbox = _Mailbox(self)
            self._idle.append(mailbox)
            if not await mailbox.filled.wait(_IDLE):
                # This fails if the scheduler has just taken the mailbox.
                with suppress(ValueError):
                    self._idle.remove(mailbox)
                    return
                await mailbox.filled.wait()
            task = mailbox.task


class _Mailbox:
    task: _Task

    def __init__(self, runtime: Runtime) -> None:
        self.filled = Flag(runtime)


class _Task(Task):
    def __init__(self, runtime: ThreadRuntime, step: Step, is_long: bool) -> None:
        self._runtime = runtime
        self._step = step
        self._running = threading.Lock()
        self.is_woken = False
        self.is_long = is_long
        self.scope = Scope()
        self.runs = 0

    def wake(self) -> None:
        if self.is_woken:
            return
        try:
            self.is_woken = True
            if not self._running.locked():
                self._runtime.schedule(self, 0, self.runs)
        except BaseException:
            # Ctrl-C must not leave the task marked as woken, but unscheduled.
            self._runtime.schedule(self, 0, self.runs)
            raise

    def demand(self) -> None:
        self.wake()
        if self._runtime.lacks_threads:
            self.run()

    def cancel(self) -> None:
        self.scope.stop()

    def run(self) -> None:
        if self.scope.is_stopped or not self._running.acquire(blocking=False):
            return
        outer = task_scope.set(self.scope)
        try:
            self.is_woken = False
            if (delay := drive(self._step())) is None:
                self.cancel()
        except Stopped:
            delay = None
            self.cancel()
        except Exception:  # noqa: BLE001 - nobody else would see it, and callers depend on the task
            log.exception("background task failed, retrying")
            delay = _RETRY_PAUSE
        finally:
            task_scope.reset(outer)
            self.runs = runs = self.runs + 1
            self._running.release()
        if delay is not None:
            self._runtime.schedule(self, 0 if self.is_woken else delay, runs)
