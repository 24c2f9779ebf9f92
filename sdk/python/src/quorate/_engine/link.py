"""The commands of one member of a queue."""

import copy
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import asdict
from typing import Any

from .._core.errors import Error, RefusedError
from .._core.job import Failure, Job
from .._core.request import Request, encode, present, urgent
from .._core.session import Command, Fences
from .._core.writes import QUEUES
from .engine import FAREWELL, Engine


class Link:
    def __init__(self, engine: Engine, queue: str, member: int, timeout: float, fences: Fences) -> None:
        self._engine = engine
        self._queue = queue
        self._member = member
        self._timeout = timeout
        # All commands carry them, except those of `leave`, which returns the jobs after a fence is lost.
        self._fences = fences
        # The member has received all its jobs up to this token.
        self.after = 0

    def through(self, engine: Engine) -> "Link":
        """Returns a link of the same member that uses another engine."""
        link = copy.copy(self)
        link._engine = engine
        return link

    async def _command(self, service: str, name: str, **fields: object) -> Any:
        return await self._engine.command(Command(service, name, fields, self._timeout, self._fences))

    async def _send(self, name: str, timeout: float, **fields: object) -> Any:
        """Sends an idempotent command of the service `queues`."""
        fences = self._fences
        if name == "take":
            fences = await self._engine.inheritance.fences(fences, timeout)
        request = urgent(QUEUES, name, {"queue": self._queue, "member": self._member, **fields}, fences)
        return await self._engine.transport.call(request, timeout)

    async def take(self, count: int) -> Any:
        """Returns the `jobs`, `after`, `has_more` and `standing`."""
        return await self._send("take", self._timeout, after=self.after, count=count)

    async def complete_and_take(self, job: Job, result: str) -> Any:
        """Sends both in one request, so that they share a commit. Both are idempotent.

        Returns the reply to `take`, or None unless both have succeeded.
        """
        # The single commands know how to treat a lost fence.
        if self._fences or await self._engine.inheritance.fences((), self._timeout):
            return None
        complete = {"id": job.id, "token": job.token, "result": result}
        take = {"queue": self._queue, "member": self._member, "after": self.after, "count": 1}
        body = encode([{"jobs": {"complete": complete}}, {QUEUES: {"take": take}}])
        request = Request("POST", "/v1/batch", body, is_change=True, is_urgent=True)
        completed, taken = await self._engine.transport.call(request, self._timeout)
        return None if "refused" in completed or "refused" in taken else taken

    async def renew(self, jobs: Sequence[Job], *, takes_jobs: bool, timeout: float, last: bool = False) -> Any:
        """Returns the `lost` tokens, `has_more` and `standing`. The member's other jobs return to the queue."""
        running = [job.token for job in jobs]
        progress = [{"token": job.token, "text": job._progress} for job in jobs if job._progress]
        fields = {"after": self.after, "running": running, "progress": progress, "takes_jobs": takes_jobs}
        return await self._send("renew", timeout, **fields, **present(last=last or None))

    async def acknowledge(self, epoch: int, phase: int, token: int) -> Any:
        """`token` is that of any job that the worker has, or 0."""
        fields = {"member": self._member, "epoch": epoch, "phase": phase, "token": token}
        # It must not wait behind the reports of many jobs, because the lease depends on it.
        return await self._engine.transport.call(urgent("jobs", "acknowledge", fields, self._fences), self._timeout)

    async def fail(self, job: Job, failure: Failure) -> None:
        attempt = {"id": job.id, "token": job.token}
        await self._command(QUEUES, "fail", queue=self._queue, progress=job._progress, **attempt, **asdict(failure))

    async def postpone(self, job: Job, delay_ms: int) -> Failure | None:
        """Returns why the attempt has failed instead, if it has."""
        fields = {"queue": self._queue, "id": job.id, "token": job.token, "progress": job._progress}
        try:
            await self._command(QUEUES, "postpone", **fields, delay_ms=delay_ms)
        except RefusedError as error:
            if error.refusal != "bad_delay" and error.code != "bad_request":
                raise
            return Failure(f"cannot postpone the job: {error}")
        return None

    async def leave(self, jobs: Sequence[Job]) -> None:
        """Returns the jobs to the queue, with their progress. If this fails, the lease expires by itself."""
        unfenced = copy.copy(self)
        unfenced._fences = ()
        # The next job of a key must not start beside a handler that runs on. It waits for the lease instead.
        keyed = [job for job in jobs if job.key is not None and not job._has_ended]
        if any(job._progress for job in jobs if job not in keyed):
            with suppress(Error):
                await unfenced.renew(jobs, takes_jobs=True, timeout=FAREWELL, last=True)
        with suppress(Error):
            if keyed:
                await unfenced.renew(keyed, takes_jobs=False, timeout=FAREWELL, last=True)
            else:
                await self._engine.transport.call(urgent("jobs", "leave", {"member": self._member}), FAREWELL)
