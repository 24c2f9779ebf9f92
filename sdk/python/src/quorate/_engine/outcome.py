"""Waits for the end of a job."""

import math
import time

from .._core.errors import Error
from .._core.events import Cursor, Event
from .._core.request import query
from ..types import JobsResult
from .engine import Engine
from .feed import Feed
from .patience import Patience

_ENDS = ("done", "dead", "cancelled")


async def wait_job(engine: Engine, id: int, wait: float | None, timeout: float) -> JobsResult:
    """Returns the job when it has ended, also after an outage. Each read may exceed `wait` by `timeout`."""
    until = math.inf if wait is None else time.monotonic() + wait
    patience = Patience(engine.runtime, "job", str(id))
    while True:
        cause = None
        try:
            job: JobsResult = await engine.transport.query(query("jobs", "result", {"id": id}), timeout)
            if job["state"] in _ENDS:
                return job
            if time.monotonic() < until and await _sees_end(engine, job, until, timeout):
                continue
        except Error as error:
            if error._may_pass:
                await patience.pause(error)
            elif error.code != "compacted":
                raise
            cause = error
        if time.monotonic() >= until:
            raise TimeoutError(f"job {id} was not seen to end within {wait} s; wait again, or cancel it") from cause


async def _sees_end(engine: Engine, job: JobsResult, until: float, timeout: float) -> bool:
    feed = Feed(engine, Cursor("jobs", [job["queue"]], "", job["revision"]), timeout)
    try:
        while (left := until - time.monotonic()) > 0:
            await feed.fill(left)
            while feed.items:
                event = feed.items.popleft()
                if isinstance(event, Event) and event.data.get("job") == job["id"] and event.data["state"] in _ENDS:
                    return True
        return False
    finally:
        feed.stop()
