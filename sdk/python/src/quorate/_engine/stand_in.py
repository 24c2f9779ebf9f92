"""Keeps a worker's lease from a thread while its handlers block the event loop.

Each handler may block for less than the lease, but the times of concurrent handlers add up. So the thread
sends a heartbeat if the worker's own is overdue.
"""

from collections.abc import Callable

from .._core.errors import Error
from .._core.job import Job
from .._core.timer import Timer, clock
from .._runtime.threads import ThreadRuntime
from .engine import Engine
from .link import Link

# A handler that blocks for ever must not keep the worker's jobs for ever.
_LIMIT_MAX = 300
# The pause after a renewal has failed for now.
_PAUSE = 0.2


class StandIn:
    def __init__(
        self, engine: Engine, link: Link, timer: Timer, jobs: Callable[[], list[Job]], *, lease: float, limit: float
    ) -> None:
        """`jobs` returns the worker's jobs on any thread. The stand-in gives up after `limit` seconds of silence."""
        self._releases = engine.releases
        self._engine = Engine(ThreadRuntime(), engine.cluster)
        self._workers_link = link
        self._link = link.through(self._engine)
        self._timer = timer
        self._jobs = jobs
        self._lease = lease
        self._limit = min(limit, _LIMIT_MAX)
        self._last_heartbeat = clock()
        self._takes_jobs = True
        self._releases.add(self._release)
        self._engine.runtime.spawn(self._step)

    def note_heartbeat(self, *, takes_jobs: bool) -> None:
        self._last_heartbeat, self._takes_jobs = clock(), takes_jobs

    def close(self) -> None:
        """Does not wait for the threads, because the caller is the event loop."""
        self._releases.discard(self._release)
        self._engine.runtime.spawn(self._engine.close)

    async def _release(self, _timeout: float) -> None:
        self.close()

    async def _step(self) -> float:
        sent, interval = clock(), self._lease / 2
        silence = sent - self._last_heartbeat
        if silence < interval:
            return interval - silence
        if silence > self._limit:
            return interval
        try:
            # After a whole lease, the keys that have not begun move to other workers.
            left_ms = await self._renew(takes_jobs=self._takes_jobs and silence < self._lease)
        except Error as error:
            # If the failure lasts, the worker meets it too, and reports it.
            return _PAUSE if error._may_pass else interval
        self._timer.restart(sent, left_ms / 1000)
        return max(sent + interval - clock(), 0)

    async def _renew(self, *, takes_jobs: bool) -> float:
        """Returns the milliseconds that are left of the lease."""
        # In this order, because the worker may just be receiving jobs.
        self._link.after = self._workers_link.after
        jobs = self._jobs()
        renewed = await self._link.renew(jobs, takes_jobs=takes_jobs, timeout=self._lease / 2)
        lost = set(renewed["lost"])
        for job in jobs:
            if job.token in lost:
                job._mark_lost()
        standing = renewed["standing"]
        # The lease of a worker that holds up a resize of its queue is not extended.
        while standing["asked"]:
            standing = await self._link.acknowledge(standing["epoch"], standing["phase"], 0)
        return float(standing["left_ms"])
