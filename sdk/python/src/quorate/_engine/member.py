"""A worker's membership in a queue: its claims, its heartbeats, and its part in resizes of the ring."""

import secrets
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Any

from .._core.errors import Error, RefusedError
from .._core.events import Cursor, Event
from .._core.job import Job
from .._core.request import query, urgent
from .._core.session import Command, Fences
from .._core.timer import Timer, clock
from .._runtime.base import Task, log
from .._runtime.waits import Flag, Slots
from ..types import JobsStanding
from .completion import JOB_LOST, complete
from .engine import FAREWELL, Engine
from .patience import Patience
from .stream import Stream

_PAUSE = 0.2
# With a long lease, heartbeats are more frequent than needed, because they also reveal missed events.
_HEARTBEAT_MAX = 5


@dataclass(frozen=True)
class Post:
    """Where and how a worker works."""

    queue: str
    name: str
    lease_ms: int
    until_empty: bool


class Member:
    def __init__(self, engine: Engine, post: Post, timeout: float, fences: Fences) -> None:
        self._engine = engine
        self._post = post
        # All commands carry them, except `leave`, which returns the job after a fence is lost.
        self._fences = fences
        # Half of the lease leaves time for a second attempt.
        self._timeout = min(timeout, max(post.lease_ms / 2000, _PAUSE))
        # With the same number, a repeated join finds the membership of the first.
        self._run = secrets.randbits(32)
        self._id: int | None = None
        self._job: Job | None = None
        # The epoch and phase of the ring that the cluster has announced, and that this has acknowledged.
        self._asked = self._acknowledged = (0, 0)
        # Commands take turns, because each states which job the worker has.
        self._turn = Slots(engine.runtime)
        self._may_claim = Flag(engine.runtime)
        self._interval = min(post.lease_ms / 3000, _HEARTBEAT_MAX)
        self._heartbeats: Task | None = None
        self._events: Task | None = None
        self._is_stopping = False
        self._patience = Patience(engine.runtime, "worker", post.name)
        # The error that has ended the heartbeats, and so ends the worker.
        self._error: Error | None = None

    def stop(self) -> None:
        self._is_stopping = True
        self._may_claim.set()

    async def next(self) -> Job | None:
        """Waits for a job, also through an outage. Returns None when the worker has to stop."""
        while True:
            self._may_claim.clear()
            if self._is_stopping:
                return None
            try:
                await self._turn.run(self._take_job)
                if self._job or (self._post.until_empty and await self._is_empty()):
                    return self._job
            except Error as error:
                if error.refusal == "unknown_member":
                    self._halt(forget=True)
                elif error.refusal != "worker_exists" and not error._may_pass:
                    raise
                await self._patience.pause(error)
                continue
            # Each heartbeat ends this wait. The limit serves a process that cannot start a thread for them.
            await self._may_claim.wait(2 * self._interval)

    async def _take_job(self) -> None:
        self._check()
        self._job = await self._claim(self._id or await self._join())

    async def finish(self, job: Job, result: str, error: str | None) -> None:
        """Reports how the handler has ended, unless the job was lost before."""
        if job.lost or not await self._insist(job, result, error):
            self._check()
            log.warning("job lost: %d: it was cancelled, or the worker's lease has ended", job.id)
        self._job = None

    async def _insist(self, job: Job, result: str, error: str | None) -> bool:
        """Repeats the report until the cluster has it. Returns False if the job is no longer this worker's."""
        while True:
            try:
                if error is None:
                    # It takes no turn, so that heartbeats continue while an overloaded cluster delays it.
                    error = await complete(self._engine, job, result, self._timeout, self._fences)
                    if error is None:
                        return True
                    log.warning("job failed: %d: %s", job.id, error)
                await self._turn.run(self._fail, job, error)
                return True
            except Error as failure:
                if failure.refusal in (*JOB_LOST, "unknown_member"):
                    return False
                # Giving up on a full cluster would run the job again.
                if not failure._may_pass and failure.refusal != "state_full":
                    raise
                await self._patience.pause(failure)

    def _check(self) -> None:
        if self._error:
            raise self._error

    async def leave(self) -> None:
        """Returns the current job to the queue. If this fails, the lease expires by itself."""
        member = self._id
        self._halt(forget=True)
        if member is not None:
            if self._job and self._job._progress:
                with suppress(Error):
                    await self._heartbeat(member, FAREWELL)
            with suppress(Error):
                await self._engine.transport.call(urgent("jobs", "leave", {"member": member}), FAREWELL)

    async def _command(self, name: str, **fields: object) -> Any:
        reply = await self._engine.command(Command("jobs", name, fields, self._timeout, self._fences))
        self._patience.recovered()
        return reply

    async def _join(self) -> int:
        post, sent = self._post, clock()
        joined = await self._command("join", queue=post.queue, worker=post.name, lease_ms=post.lease_ms, run=self._run)
        member: int = joined["member"]
        self._id = member
        self._asked = self._acknowledged = (0, 0)
        self._heartbeats = self._engine.renew(partial(self._keep, member), self._interval)
        self._events = self._engine.runtime.spawn(partial(self._follow, member, joined["revision"]), is_long=True)
        self._note(joined, sent)
        return member

    def _halt(self, *, forget: bool) -> None:
        """Ends the job and the tasks. With `forget`, `next` joins again, on another thread perhaps at once."""
        if job := self._job:
            job._timer.end()
        for task in filter(None, (self._heartbeats, self._events)):
            task.cancel()
        if forget:
            self._id = None
        self._may_claim.set()

    async def _claim(self, member: int) -> Job | None:
        await self._acknowledge(member)
        sent = clock()
        claimed = await self._command("claim", member=member)
        self._note(claimed["standing"], sent)
        if not (claim := claimed["job"]):
            return None
        status, timer = await self._status(claim["id"]), Timer(sent, claimed["standing"]["left_ms"] / 1000)
        job = Job(claim, status.get("progress", ""), timer, is_fence=status.get("fence", False))
        is_taken = status and (status["state"], status["token"]) != ("running", job.token)
        if job.lost or is_taken:
            # The next claim returns the same job, if the worker still has it.
            self._may_claim.set()
            return None
        return job

    async def _status(self, id: int) -> Any:
        try:
            return await self._engine.transport.call(query("jobs", "status", {"id": id}), self._timeout)
        except RefusedError as error:
            if error._may_pass or (error.is_lasting and error.code != "forbidden"):
                raise
            # An embedded server may forbid the query. The worker would then never work.
            log.warning("cannot read the progress of job %d, starting without it: %s", id, error)
            return {}

    async def _is_empty(self) -> bool:
        request = query("jobs", "queues", {"prefix": self._post.queue, "limit": 1})
        rows = (await self._engine.transport.call(request, self._timeout))["queues"]
        return not any(row["jobs"][state] for row in rows for state in ("waiting", "delayed", "ready", "running"))

    async def _fail(self, job: Job, error: str) -> None:
        if job._progress and (member := self._id) is not None:
            await self._heartbeat(member, self._timeout)
        cause = error[:1024].encode(errors="replace").decode()
        await self._command("fail", id=job.id, token=job.token, error=cause, last=job._is_final)

    async def _keep(self, member: int) -> float | None:
        if self._id != member:
            return None
        try:
            await self._turn.run(self._report, member)
        except Error as error:
            if error._may_pass:
                await self._patience.pause(error)
                return 0
            if error.refusal != "unknown_member":
                self._error = error
                self._halt(forget=False)
            elif self._id == member:
                self._halt(forget=True)
            return None
        # The event of a new job may have been missed.
        self._may_claim.set()
        return self._interval

    async def _report(self, member: int) -> None:
        await self._heartbeat(member, self._timeout)
        await self._acknowledge(member)

    def _report_now(self) -> None:
        if self._heartbeats:
            self._heartbeats.wake()

    async def _heartbeat(self, member: int, timeout: float) -> None:
        job, sent = self._job, clock()
        fields = {"member": member, "token": job.token if job else 0, "progress": job._progress if job else ""}
        request = urgent("jobs", "heartbeat", fields, self._fences)
        self._note(await self._engine.transport.call(request, timeout), sent)

    async def _acknowledge(self, member: int) -> None:
        while (asked := self._asked) > self._acknowledged:
            token, sent = job.token if (job := self._job) else 0, clock()
            try:
                self._note(
                    await self._command("acknowledge", member=member, epoch=asked[0], phase=asked[1], token=token), sent
                )
            except RefusedError as error:
                if error.refusal != "bad_phase":
                    raise
            self._acknowledged = asked

    def _note(self, standing: JobsStanding, sent: float) -> None:
        job = self._job
        if job and job.token == standing["token"]:
            job._timer.extend(sent, standing["left_ms"] / 1000)
        elif job:
            job._timer.end()
        if standing["asked"] and (standing["epoch"], standing["phase"]) > self._asked:
            self._asked = (standing["epoch"], standing["phase"])
            self._report_now()

    async def _follow(self, member: int, position: int | str | None) -> None:
        """Reacts to the queue's events. They only save waiting for the next heartbeat."""
        topics = [f"{kind}:{self._post.queue}" for kind in ("ready", "cancelled", "ring")]
        while self._id == member:
            cursor = Cursor("jobs", topics, "", position)
            stream = Stream(self._engine, cursor, self._timeout)
            try:
                await stream.begin()
                while self._id == member:
                    for event in await stream.read():
                        if isinstance(event, Event):
                            self._react(event)
            except Error as error:
                log.debug("cannot watch the queue %r: %s", self._post.queue, error)
                position = cursor.position if error._may_pass else None
            finally:
                stream.close()
            await self._engine.runtime.sleep(_PAUSE)

    def _react(self, event: Event) -> None:
        if event.topic.startswith("ready:"):
            self._may_claim.set()
        elif event.data.get("what") == "phase" or ((job := self._job) and event.data.get("job") == job.id):
            self._report_now()
