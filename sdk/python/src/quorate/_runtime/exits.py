"""Finds the job whose subtask has ended the event loop with `sys.exit`.

asyncio does not raise that exception in the task that waits. It leaves the loop, and `asyncio.run` cancels
all tasks while it handles the exception. To a worker, that looks like any other request to stop.
"""

import asyncio
import gc
import sys
import traceback
from contextvars import Context, ContextVar

from .base import Exit, Runtime

# Identifies the attempt in the task of its handler, and so in all tasks and callbacks that this starts.
attempt: ContextVar[object] = ContextVar("quorate.attempt")


class WitnessTask(asyncio.Task[None]):
    """A task that looks for an exit when it is cancelled. Once the loop runs again, the traces are gone."""

    runtime: Runtime

    def cancel(self, msg: object = None) -> bool:
        error, known = sys.exc_info()[1], self.runtime.exit
        if isinstance(error, SystemExit) and not self.get_loop().is_running() and not (known and known.error is error):
            self.runtime.exit = Exit(error, _attempts(error))
        return super().cancel(msg)


def _attempts(exit: SystemExit) -> list[object]:
    callers = (frame.f_locals.get("self") for frame, _ in traceback.walk_tb(exit.__traceback__))
    sources: list[object] = [each for each in callers if isinstance(each, asyncio.Handle)]
    if not sources:
        # uvloop's handles leave no frame, but a task keeps its exception. `gc.get_referrers` misses tasks.
        tasks = (each for each in gc.get_objects() if issubclass(type(each), asyncio.Task))
        sources = [task for task in tasks if any(part is exit for part in gc.get_referents(task))]
        # A task group has dropped that task by now.
        groups = (each for each in gc.get_referrers(exit) if type(each).__name__ == "TaskGroup")
        sources += [getattr(group, "_parent_task", None) for group in groups]
    # Handles and tasks have `get_context` only from Python 3.12.
    return [each.get(attempt) for each in gc.get_referents(*sources) if isinstance(each, Context)]
