"""Keeps a worker's lease from a thread while its handlers block the event loop.

Each handler may block for less than the lease, but the times of concurrent handlers add up. So the thread
repeats the worker's last heartbeat if the next one is overdue. A repeat does no harm: it says nothing about
the jobs that the worker has received since.
"""

from collections.abc import Sequence
from typing import NamedTuple

from .._core.errors import Error
from .._core.job import Job
from .._core.timer import Timer, clock
from .._runtime.threads import ThreadRuntime
from .cluster import Cluster
from .engine import Engine
from .link import Link

# A handler that blocks for ever must not keep the worker's jobs for ever.
_LIMIT_MAX = 300
# The pause after a failed renewal.
_PAUSE = 0.2


class _Heartbeat(NamedTuple):
    sent: float
    after: int
    jobs: Sequence[Job]
    takes_jobs: bool


class StandIn:
    def __init__(self, cluster: Cluster, link: Link, timer: Timer, lease: float, limit: float) -> None:
        """It repeats one heartbeat for at most `limit` seconds."""
        self._engine = Engine(ThreadRuntime(), cluster)
        self._link = link.through(self._engine)
        self._timer = timer
        self._interval = lease / 2
        self._limit = min(limit, _LIMIT_MAX)
        self._last = _Heartbeat(clock(), 0, [], takes_jobs=True)
        self._engine.runtime.spawn(self._step)

    def brief(self, after: int, jobs: Sequence[Job], *, takes_jobs: bool) -> None:
        self._last = _Heartbeat(clock(), after, jobs, takes_jobs)

    def close(self) -> None:
        """Does not wait for the threads, because the caller is the event loop."""
        self._engine.runtime.spawn(self._engine.close)

    async def _step(self) -> float:
        last, sent = self._last, clock()
        silence = sent - last.sent
        if silence < self._interval:
            return self._interval - silence
        if silence > self._limit:
            return self._interval
        self._link.after = last.after
        try:
            renewed = await self._link.renew(last.jobs, takes_jobs=last.takes_jobs, timeout=self._interval)
            standing = renewed["standing"]
            # The lease of a worker that holds up a resize of its queue is not extended.
            while standing["asked"]:
                standing = await self._link.acknowledge(standing["epoch"], standing["phase"], 0)
        except Error:
            # If the failure lasts, the worker meets it too, and reports it.
            return _PAUSE
        self._timer.restart(sent, standing["left_ms"] / 1000)
        return max(sent + self._interval - clock(), 0)
