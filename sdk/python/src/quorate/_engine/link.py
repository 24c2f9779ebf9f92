"""The commands of one member of a queue. Before cluster version 5, they become those of a member with one job."""

import copy
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import asdict
from typing import Any

from .._core.errors import Error, RefusedError
from .._core.job import Failure, Job
from .._core.request import present, query, urgent
from .._core.session import Command, Fences
from .._core.writes import QUEUES
from .._runtime.base import log
from .engine import FAREWELL, Engine


def _is_understood(error: RefusedError) -> bool:
    """Whether the cluster knows the command. The hook of an embedded server may also refuse an unknown one."""
    return error._may_pass or error.is_lasting or error.refusal in ("unknown_member", "fenced", "bad_delay")


class Link:
    def __init__(self, engine: Engine, queue: str, member: int, timeout: float, fences: Fences) -> None:
        self._engine = engine
        self._queue = queue
        self._member = member
        self._timeout = timeout
        # All commands carry them, except those of `leave`, which returns the jobs after a fence is lost.
        self._fences = fences
        # Whether the cluster has `take` and `renew`. Its first answer decides for the whole membership.
        self._has_take: bool | None = None
        # The member has received all its jobs up to this token.
        self.after = 0

    @property
    def is_single(self) -> bool:
        """Whether the member can hold only one job."""
        return self._has_take is False

    def through(self, engine: Engine) -> "Link":
        """Returns a link of the same member that uses another engine."""
        link = copy.copy(self)
        link._engine = engine
        return link

    async def _command(self, service: str, name: str, **fields: object) -> Any:
        return await self._engine.command(Command(service, name, fields, self._timeout, self._fences))

    async def _send(self, name: str, timeout: float, **fields: object) -> Any:
        """Sends an idempotent command of the service `queues`. Returns None if the cluster does not have it."""
        if self.is_single:
            return None
        fences = self._fences
        if name == "take":
            fences = await self._engine.inheritance.fences(fences, timeout)
        request = urgent(QUEUES, name, {"queue": self._queue, "member": self._member, **fields}, fences)
        try:
            reply = await self._engine.transport.call(request, timeout)
        except RefusedError as error:
            if self._has_take or _is_understood(error):
                raise
            self._has_take = False
            return None
        self._has_take = True
        return reply

    async def take(self, count: int) -> Any:
        """Returns the `jobs`, `after`, `has_more` and `standing`. A job has `fence` only if its token may be none."""
        if taken := await self._send("take", self._timeout, after=self.after, count=count):
            return taken
        claimed = await self._command("jobs", "claim", member=self._member)
        taken = {"jobs": [], "after": 0, "has_more": bool(claimed["job"]), "standing": claimed["standing"]}
        if claim := claimed["job"]:
            status = await self._status(claim["id"])
            if not status or (status["state"], status["token"]) == ("running", claim["token"]):
                taken["jobs"] = [{**claim, "progress": status.get("progress", ""), "fence": status.get("fence", False)}]
        return taken

    async def _status(self, id: int) -> Any:
        try:
            return await self._engine.transport.call(query("jobs", "status", {"id": id}), self._timeout)
        except RefusedError as error:
            if error._may_pass or (error.is_lasting and error.code != "forbidden"):
                raise
            # An embedded server may forbid the query. The worker would then never work.
            log.warning("cannot read the progress of job %d, starting without it: %s", id, error)
            return {}

    async def renew(self, jobs: Sequence[Job], *, takes_jobs: bool, timeout: float, last: bool = False) -> Any:
        """Returns the `lost` tokens, `has_more` and `standing`. The member's other jobs return to the queue."""
        running = [job.token for job in jobs]
        progress = [{"token": job.token, "text": job._progress} for job in jobs if job._progress]
        fields = {"after": self.after, "running": running, "progress": progress, "takes_jobs": takes_jobs}
        if renewed := await self._send("renew", timeout, **fields, **present(last=last or None)):
            return renewed
        standing = await self._heartbeat(jobs[-1] if jobs else None, timeout)
        lost = [token for token in running if token != standing["token"]]
        return {"lost": lost, "has_more": True, "standing": standing}

    async def _heartbeat(self, job: Job | None, timeout: float) -> Any:
        fields = {"member": self._member, "token": job.token if job else 0, "progress": job._progress if job else ""}
        return await self._engine.transport.call(urgent("jobs", "heartbeat", fields, self._fences), timeout)

    async def acknowledge(self, epoch: int, phase: int, token: int) -> Any:
        """`token` is that of any job that the worker has, or 0."""
        fields = {"member": self._member, "epoch": epoch, "phase": phase, "token": token}
        if not self._has_take:
            return await self._command("jobs", "acknowledge", **fields)
        # It must not wait behind the reports of many jobs, because the lease depends on it.
        return await self._engine.transport.call(urgent("jobs", "acknowledge", fields, self._fences), self._timeout)

    async def fail(self, job: Job, failure: Failure) -> None:
        attempt = {"id": job.id, "token": job.token}
        if not self.is_single:
            await self._command(QUEUES, "fail", queue=self._queue, progress=job._progress, **attempt, **asdict(failure))
            return
        if job._progress:
            await self._heartbeat(job, self._timeout)
        await self._command("jobs", "fail", **attempt, error=failure.error, last=failure.last)

    async def postpone(self, job: Job, delay_ms: int) -> Failure | None:
        """Returns why the attempt has failed instead, if it has."""
        fields = {"queue": self._queue, "id": job.id, "token": job.token, "progress": job._progress}
        try:
            await self._command(QUEUES, "postpone", **fields, delay_ms=delay_ms)
        except RefusedError as error:
            # The cluster may have gained the command since the member joined.
            if self.is_single and not _is_understood(error):
                return Failure(f"a job can only be postponed from cluster version 5: {error}")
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
