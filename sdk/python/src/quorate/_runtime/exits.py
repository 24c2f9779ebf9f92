"""Finds the job whose subtask or callback has ended the event loop with `sys.exit`.

asyncio does not raise that exception in the task that waits. It leaves the loop, and `asyncio.run` cancels
all tasks while it handles the exception. To a worker, that looks like any other request to stop.
"""

import asyncio
import sys
import traceback
from contextvars import ContextVar
from typing import Any
from weakref import WeakSet

from .._core.job import Job

# Set in the task of a handler, and so in all tasks and callbacks that this starts.
_job: ContextVar[Job] = ContextVar("quorate.job")
_watched: WeakSet[asyncio.AbstractEventLoop] = WeakSet()


def watch_exits(job: Job) -> None:
    """Attributes to `job` whatever the current task starts from now on."""
    _job.set(job)
    if (loop := asyncio.get_running_loop()) not in _watched:
        _watched.add(loop)
        loop.set_task_factory(_TaskFactory(loop.get_task_factory()))


def exit_of(job: Job) -> SystemExit | None:
    """Returns the exit that this job has caused, if the loop is shutting down after one."""
    if isinstance(error := sys.exc_info()[1], SystemExit):
        # A callback has no task, but the standard loop leaves its handle in the traceback.
        for frame, _ in traceback.walk_tb(error.__traceback__):
            handle = frame.f_locals.get("self")
            if isinstance(handle, asyncio.Handle) and getattr(handle, "_context", {}).get(_job) is job:
                return error
    return job._exit


class _TaskFactory:
    """Creates tasks as the loop did before, and watches those of handlers."""

    def __init__(self, earlier: Any) -> None:
        self._earlier = earlier

    def __call__(self, loop: asyncio.AbstractEventLoop, work: Any, **options: Any) -> Any:
        task = self._earlier(loop, work, **options) if self._earlier else asyncio.Task(work, loop=loop, **options)
        if _job.get(None):
            task.add_done_callback(_note_exit)
        return task

    def __getattr__(self, name: str) -> Any:
        """AnyIO recognizes an eager factory by its attributes."""
        return getattr(self._earlier, name)


def _note_exit(task: object) -> None:
    # After `task.exception()`, asyncio would no longer log an error that nobody retrieves.
    if isinstance(error := getattr(task, "_exception", None), SystemExit):
        _job.get()._exit = error
