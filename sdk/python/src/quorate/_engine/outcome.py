"""Waits for the end of a job.

All waits of a queue share one watch. A wait first joins it, and then reads its job. So it sees an earlier
end in that read, and a later one as an event.
"""

import math
import time
from copy import copy

from .._core.errors import Error
from .._core.events import Cursor, Event
from .._core.request import query
from .._runtime.waits import Flag
from ..types import JobsResult
from .engine import Engine
from .patience import Patience
from .stream import Stream

_ENDS = ("done", "dead", "cancelled")
# How often a wait reads its job anyway: usually, and if the watch may have got no thread.
_REREAD = 30
_REREAD_WITHOUT_THREADS = 0.5


class _Watch:
    """The ends of a queue's jobs, until an error, or until the last wait has left."""

    def __init__(self, engine: Engine, job: JobsResult, timeout: float) -> None:
        self.key = engine, job["queue"]
        self._stream = Stream(engine, Cursor("jobs", [job["queue"]], "", job["revision"]), timeout)
        self._task = engine.runtime.spawn(self._follow, after=math.inf, is_long=True)
        self._waits: dict[Flag, int] = {}
        self.is_over = False
        self.error: Error | None = None

    def join(self, woken: Flag, id: int) -> None:
        self._waits[woken] = id
        self._task.wake()

    def leave(self, woken: Flag) -> None:
        self._waits.pop(woken, None)
        if not self._waits:
            self._end()
            self._task.cancel()

    def _end(self) -> None:
        # If threads race, this may unlist the next watch. That one still serves the waits that it has.
        if _WATCHES.get(self.key) is self:
            _WATCHES.pop(self.key, None)
        self.is_over = True
        for woken in self._waits.copy():
            woken.set()

    async def _follow(self) -> None:
        try:
            while not self.is_over:
                events = [item.data for item in await self._stream.read() if isinstance(item, Event)]
                if ended := {event["job"] for event in events if event.get("state") in _ENDS}:
                    for woken, id in self._waits.copy().items():
                        if id in ended:
                            woken.set()
        except Error as error:
            self.error = error
        finally:
            self._stream.close()
            self._end()


_WATCHES: dict[tuple[Engine, str], _Watch] = {}


async def wait_job(engine: Engine, id: int, wait: float | None, timeout: float) -> JobsResult:
    """Returns the job when it has ended, also after an outage. A read may exceed `wait` by `timeout`."""
    until = math.inf if wait is None else time.monotonic() + wait
    patience = Patience(engine.runtime, "job", str(id))
    while True:
        cause = None
        try:
            job = await _read(engine, id, timeout)
            if job["state"] not in _ENDS and time.monotonic() < until:
                job = await _await_end(engine, job, until, timeout)
            if job["state"] in _ENDS:
                return job
        except Error as error:
            if error._may_pass:
                await patience.pause(error)
            elif error.code != "compacted":
                raise
            cause = error
        if time.monotonic() >= until:
            raise TimeoutError(f"job {id} was not seen to end within {wait} s; wait again, or cancel it") from cause


async def _read(engine: Engine, id: int, timeout: float) -> JobsResult:
    job: JobsResult = await engine.transport.query(query("jobs", "result", {"id": id}), timeout)
    return job


async def _await_end(engine: Engine, job: JobsResult, until: float, timeout: float) -> JobsResult:
    """Returns the job as last read, when it has ended, or the time or the watch is over."""
    new, woken = _Watch(engine, job, timeout), Flag(engine.runtime)
    watch = _WATCHES.setdefault(new.key, new)
    try:
        watch.join(woken, job["id"])
        while time.monotonic() < until:
            woken.clear()
            if watch.error:
                raise copy(watch.error)
            if watch.is_over or (job := await _read(engine, job["id"], timeout))["state"] in _ENDS:
                break
            pause = _REREAD_WITHOUT_THREADS if engine.runtime.lacks_threads else _REREAD
            await woken.wait(min(pause, until - time.monotonic()))
        return job
    finally:
        watch.leave(woken)
