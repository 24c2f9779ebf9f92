"""A worker's membership in a queue: its jobs, its heartbeats, and its part in resizes of the ring.

Handlers end on any thread, so each change of `_jobs` is one atomic step, and readers take a copy.
"""

import math
import os
import secrets
import time
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

from .._core.errors import Error, RefusedError, closed
from .._core.events import Cursor, Event
from .._core.job import Failure, Job, failure, is_from_signal
from .._core.request import query
from .._core.session import Command, Fences
from .._core.timer import Timer, clock
from .._runtime.base import Stopped, Task, log
from .._runtime.exits import exit_of
from .._runtime.waits import Flag, Slots
from ..types import JobsStanding
from .completion import JOB_LOST, complete
from .engine import FAREWELL, Engine
from .link import Link
from .patience import Patience
from .stand_in import StandIn
from .stream import Stream

_PAUSE = 0.2
# With a long lease, heartbeats are more frequent than needed, because they also reveal missed events.
_HEARTBEAT_MAX = 5
# A handler that still runs so many seconds after the loss of its job hangs.
_HANGS_AFTER = 2
# Overdue handlers take no place, up to this number or the concurrency. If all hang, their cause is probably shared.
_SPARE_PLACES = 8
# The workers of a killed process count until their leases end.
_JOIN_LATER = ("worker_exists", "too_many_workers")
# The range of the default lease. After each system call, a heartbeat waits for the GIL behind all handlers
# that compute, so the lease grows with their threads.
_LEASE_MIN_MS = 5_000
_LEASE_MAX_MS = 120_000
_LEASE_PER_THREAD_MS = 500

# The number of threads of each concurrent worker that runs in this process.
_threads: dict["Member", int] = {}


@dataclass(frozen=True)
class Post:
    """Where and how a worker works."""

    queue: str
    name: str
    # None for the default.
    lease_ms: int | None
    until_empty: bool
    concurrency: int
    job_timeout: float | None


class _Held:
    """A job, from its start until its handler has ended and its outcome is reported."""

    def __init__(self, job: Job, link: Link) -> None:
        self.job = job
        self.link = link
        # The handler's end and the time limit compete for the one report.
        self._reports = [None]
        # Whether its handler has ended, and the outcome is on its way.
        self.is_reporting = False

    def may_report(self) -> bool:
        """Returns True only once."""
        try:
            self._reports.pop()
        except IndexError:
            return False
        return True


class Member:
    def __init__(self, engine: Engine, post: Post, timeout: float, fences: Fences) -> None:
        self._engine = engine
        self._post = post
        self._fences = fences
        if engine.runtime.blocks and post.concurrency > 1:
            _threads[self] = post.concurrency
        self._lease_ms = self._wanted_lease_ms
        # Half of the lease leaves time for a second attempt.
        self._timeout = min(timeout, max(self._lease_ms / 2000, _PAUSE))
        # With the same number, a repeated join finds the membership of the first.
        self._run = secrets.randbits(32)
        self._link: Link | None = None
        self._timer = Timer(-math.inf, 0)
        # The jobs that count towards the concurrency, by token.
        self._jobs: dict[int, _Held] = {}
        # Those of them whose handlers an outage has ended. They restart if a heartbeat confirms them.
        self._interrupted: list[_Held] = []
        # The job that has come with the last completion, until `next` returns it.
        self._taken: list[Job] = []
        # Handlers that have passed their time limit, and still run. They keep their keys.
        self._overdue: dict[int, Job] = {}
        # The epoch and phase of the ring that the cluster has announced, and that this has acknowledged.
        self._asked = self._acknowledged = (0, 0)
        # Takes and heartbeats take turns, because each states which jobs the worker has.
        self._turn = Slots(engine.runtime)
        self._changed = Flag(engine.runtime)
        self._has_more = True
        self._may_be_empty = False
        self._owes_heartbeat = False
        self._interval = min(self._lease_ms / 3000, _HEARTBEAT_MAX)
        self._heartbeats: Task | None = None
        self._events: Task | None = None
        self._stand_in: StandIn | None = None
        self._limits = engine.runtime.spawn(self._enforce_limit, after=post.job_timeout or math.inf)
        self._is_stopping = False
        self._patience = Patience(engine.runtime, "worker", post.name)
        # The error that ends the worker.
        self._error: Error | None = None
        engine.workers.add(self.leave)

    def stop(self) -> None:
        self._is_stopping = True
        self._changed.set()

    @property
    def _wanted_lease_ms(self) -> int:
        if self._post.lease_ms is not None:
            return self._post.lease_ms
        return min(max(sum(_threads.copy().values()) * _LEASE_PER_THREAD_MS, _LEASE_MIN_MS), _LEASE_MAX_MS)

    @property
    def _capacity(self) -> int:
        concurrency = self._post.concurrency
        return concurrency - max(len(self._overdue) - max(concurrency, _SPARE_PLACES), 0)

    async def next(self) -> list[Job]:
        """Waits for jobs and for room, also through an outage. Returns none when the worker has stopped."""
        while True:
            self._changed.clear()
            if self._error:
                raise self._error
            if jobs := self._taken:
                self._taken = []
                return jobs
            if self._is_stopping and not self._jobs:
                return []
            try:
                if self._interrupted:
                    if jobs := await self._restart():
                        return jobs
                elif self._has_more and len(self._jobs) < self._capacity and not self._is_stopping:
                    if jobs := await self._turn.run(self._take):
                        return jobs
                elif self._post.until_empty and self._may_be_empty and not self._jobs:
                    if await self._is_empty():
                        return []
                # Each heartbeat ends this wait. The limit serves a process that cannot start a thread for them.
                elif not await self._changed.wait(2 * self._interval):
                    self._has_more = True
            except Error as error:
                self._has_more = True
                if error.refusal == "unknown_member":
                    self._halt(forget=True)
                elif error.refusal not in _JOIN_LATER and not error._may_pass:
                    raise
                await self._patience.pause(error)

    async def _take(self) -> list[Job]:
        link = self._link or await self._join()
        if self._owes_heartbeat:
            await self._heartbeat(link)
        await self._acknowledge(link)
        if self._wanted_lease_ms > self._lease_ms:
            # A repeated join changes the lease. In a new session it is refused, and the old lease stays.
            with suppress(RefusedError):
                await self._send_join()
        # An event that arrives meanwhile sets it again.
        self._has_more = False
        sent = clock()
        return self._accept(link, await link.take(max(self._capacity - len(self._jobs), 0)), sent)

    async def _complete_and_take(self, held: _Held, result: str) -> bool:
        """Returns False if the usual report must follow. The next `take` then returns any job of this one."""
        job, link = held.job, held.link
        is_plain = not (job._is_void or job.completion._items) and job._postponed_ms is None
        is_busy = self._owes_heartbeat or self._asked > self._acknowledged or self._is_stopping
        if not is_plain or is_busy or link is not self._link or not (self._has_more or job.key is not None):
            return False
        # An event that arrives meanwhile sets it again.
        self._has_more = False
        sent = clock()
        taken = None
        with suppress(Error):
            taken = await link.complete_and_take(job, result)
        if taken is None:
            self._has_more = True
            return False
        held.is_reporting = False
        self._drop(job, is_settled=True)
        self._taken = self._accept(link, taken, sent)
        return True

    def _accept(self, link: Link, taken: Any, sent: float) -> list[Job]:
        """Returns the jobs in the reply to a `take`, which this member now holds."""
        self._note(taken["standing"], sent)
        if taken["jobs"] and self._link is link:
            self._engage_stand_in(link)
        self._may_be_empty = True
        if not self._timer.remaining:
            # The next request returns the same jobs, if the worker still has them.
            self._has_more = True
            return []
        details = {each["id"]: each for each in taken.get("details", ())}
        new_job = partial(Job, timer=self._timer, getpid=os.getpid)
        jobs = [new_job(each, each["progress"], details=details.get(each["id"])) for each in taken["jobs"]]
        self._jobs.update({job.token: _Held(job, link) for job in jobs})
        link.after = taken["after"]
        if taken["has_more"]:
            self._has_more = True
        return jobs

    async def _restart(self) -> list[Job]:
        """Returns the interrupted attempts that the worker still has, with their tokens, and drops the others."""
        interrupted = self._interrupted.copy()
        if (link := self._link) and not self._is_stopping:
            await self._turn.run(self._heartbeat, link)
            await self._turn.run(self._acknowledge, link)
            if not self._timer.remaining:
                return []
        del self._interrupted[: len(interrupted)]
        jobs = []
        for held in interrupted:
            if held.link is self._link and held.job._lost_at is None and not self._is_stopping:
                jobs.append(job := held.job._again())
                self._jobs[job.token] = _Held(job, held.link)
                # Another thread may have found the loss just now.
                if held.job._lost_at is not None:
                    job._lose()
            else:
                self._drop(held.job, is_settled=False)
        return jobs

    def _engage_stand_in(self, link: Link) -> None:
        """Only concurrent handlers on an event loop need one."""
        post, engine = self._post, self._engine
        if self._stand_in or self._error or engine.runtime.blocks or post.concurrency == 1:
            return
        lease = self._lease_ms / 1000
        limit = post.concurrency * min(lease, post.job_timeout or math.inf)
        self._stand_in = StandIn(engine, link, self._timer, self._listed, lease=lease, limit=limit)

    async def finish(self, job: Job, outcome: str | Failure, takes_next: bool) -> None:
        """Reports a handler's result or failure, unless its job is lost. If that ends the worker, `next` raises.

        With `takes_next`, the caller calls `next` right afterwards, so the report may already ask for a job.
        """
        held = self._jobs.get(job.token)
        if held and held.may_report():
            if self._error and job._is_void:
                return  # It stays listed, so that `leave` returns it with its progress.
            if job._has_seen_loss and job._lost_at is None and job._may_restart:
                log.warning("job lost: %d: its lease could not be renewed; it restarts if possible", job.id)
                self._interrupted.append(held)
                self._changed.set()
                return
            try:
                held.is_reporting = True
                is_settled = False
                if takes_next and isinstance(outcome, str):
                    is_settled = await self._turn.run(self._complete_and_take, held, outcome)
                if not is_settled:
                    await self._settle(held, outcome)
            except BaseException as error:
                # The work is done, and must not run again because the worker was interrupted.
                if not isinstance(error, Exception | Stopped | GeneratorExit):
                    self._engine.runtime.spawn(partial(self._settle, held, outcome))
                raise
        elif self._overdue.pop(job.token, None):
            self._heartbeat_soon()

    async def _settle(self, held: _Held, outcome: str | Failure) -> None:
        job = held.job
        is_overdue = isinstance(outcome, Failure) and outcome.still_running
        try:
            is_reported = (is_overdue or not job._is_void) and await self._insist(held, outcome)
        except Error as error:
            held.is_reporting = False
            self._end_with(error)
            return
        held.is_reporting = False
        if not is_reported and not self._error:
            log.warning("job lost: %d: it was cancelled, or the worker's lease has ended", job.id)
        self._drop(job, is_settled=is_reported and not is_overdue)

    def _drop(self, job: Job, *, is_settled: bool) -> None:
        """Frees a job's place. Unless it is settled, the cluster may still count it or its key as this worker's."""
        self._jobs.pop(job.token, None)
        self._may_be_empty = True
        if job.attempt > 1 or (not self._has_more and any(each.job.attempt > 1 for each in self._jobs.copy().values())):
            # A job that may have killed a worker limits the concurrency, and no event announces a free place.
            self._has_more = True
        if not is_settled:
            self._heartbeat_soon()
        self._changed.set()

    async def _insist(self, held: _Held, outcome: str | Failure) -> bool:
        """Repeats the report until the cluster has it. Returns False if the job is no longer this worker's."""
        job = held.job
        is_overdue = isinstance(outcome, Failure) and outcome.still_running
        delay_ms = None if is_overdue else job._postponed_ms
        while True:
            try:
                if delay_ms is not None:
                    if (refused := await held.link.postpone(job, delay_ms)) is None:
                        return True
                    outcome, delay_ms = refused, None
                elif isinstance(outcome, str):
                    if (cause := await complete(self._engine, job, outcome, self._timeout, self._fences)) is None:
                        return True
                    log.warning("job failed: %d: %s", job.id, cause)
                    outcome = Failure(cause)
                else:
                    await held.link.fail(job, outcome)
                    return True
            except Error as error:
                if error.refusal in (*JOB_LOST, "unknown_member"):
                    return False
                # Giving up on a full cluster would run the job again.
                if not error._may_pass and error.refusal != "state_full":
                    raise
                await self._patience.pause(error)

    async def _enforce_limit(self) -> float:
        """Fails the attempts that have passed their time limit. Returns the time until the next one can."""
        soonest = limit = self._post.job_timeout or math.inf
        for token, held in self._jobs.copy().items():
            if (left := held.job._begun + limit - clock()) > 0:
                soonest = min(soonest, left)
                continue
            if held.job._has_ended or not held.may_report():
                continue
            self._overdue[token] = held.job
            # Its handler may have ended just now, without finding it there.
            if held.job._has_ended:
                self._overdue.pop(token, None)
            held.job._lose()
            log.warning("job failed: %d: its handler took longer than %g s", held.job.id, limit)
            overdue = Failure(f"the handler took longer than {limit:g} s", still_running=True)
            self._engine.runtime.spawn(partial(self._settle, held, overdue))
        return soonest

    async def leave(self, timeout: float = 2 * FAREWELL) -> None:
        """Stops the handlers, and returns their jobs to the queue. `run` and the client's `close` may both call it."""
        link, all_held = self._link, self._jobs.copy().values()
        jobs = [held.job for held in all_held]
        self._limits.cancel()
        _threads.pop(self, None)
        self._report_exit()
        self._end_with(closed())
        deadline = time.monotonic() + timeout / 2
        while any(held.is_reporting or not held.job._has_ended for held in all_held) and time.monotonic() < deadline:
            await self._engine.runtime.sleep(0.01)
        if link:
            await link.leave([job for job in self._overdue.copy().values() if job not in jobs] + jobs)
        self._engine.workers.discard(self.leave)

    def _report_exit(self) -> None:
        """Fails the attempt whose subtask has ended the event loop. Otherwise its job would end every worker."""
        for held in self._jobs.copy().values():
            if (exit := exit_of(held.job)) and not is_from_signal(exit) and held.may_report():
                log.warning("job failed: %d", held.job.id, exc_info=exit)
                held.is_reporting = True
                outcome = replace(failure(exit), still_running=not held.job._has_ended)
                self._engine.runtime.spawn(partial(self._settle, held, outcome))

    async def _send_join(self) -> Any:
        self._lease_ms = self._wanted_lease_ms
        fields = {"queue": self._post.queue, "worker": self._post.name, "lease_ms": self._lease_ms, "run": self._run}
        return await self._engine.command(Command("jobs", "join", fields, self._timeout, self._fences))

    async def _join(self) -> Link:
        post, sent = self._post, clock()
        joined = await self._send_join()
        self._link = link = Link(self._engine, post.queue, joined["member"], self._timeout, self._fences)
        self._timer = Timer(-math.inf, 0)
        self._asked = self._acknowledged = (0, 0)
        self._heartbeats = self._engine.renew(partial(self._keep, link), self._interval)
        self._events = self._engine.runtime.spawn(partial(self._follow, link, joined["revision"]), is_long=True)
        self._note(joined, sent)
        return link

    def _end_with(self, error: Error) -> None:
        self._error = self._error or error
        self._halt(forget=False)

    def _halt(self, *, forget: bool) -> None:
        """Ends the jobs and the tasks. With `forget`, `next` joins again, on another thread perhaps at once."""
        for held in self._jobs.copy().values():
            if not held.is_reporting:
                held.job._lose()
        for task in filter(None, (self._heartbeats, self._events)):
            task.cancel()
        if self._stand_in:
            self._stand_in.close()
            self._stand_in = None
        if forget:
            self._link = None
        self._has_more = True
        self._changed.set()

    async def _is_empty(self) -> bool:
        self._may_be_empty = False
        request = query("jobs", "queues", {"prefix": self._post.queue, "limit": 1})
        rows = (await self._engine.transport.call(request, self._timeout))["queues"]
        return not any(row["jobs"][state] for row in rows for state in ("waiting", "delayed", "ready", "running"))

    async def _keep(self, link: Link) -> float | None:
        if self._link is not link:
            return None
        # The lease counts from the request, so a slow reply must not delay the next one.
        due = clock() + self._interval
        try:
            await self._turn.run(self._heartbeat, link)
            await self._turn.run(self._acknowledge, link)
        except Error as error:
            if error._may_pass:
                await self._patience.pause(error)
                return 0
            if error.refusal != "unknown_member":
                self._end_with(error)
            elif self._link is link:
                self._halt(forget=True)
            return None
        self._may_be_empty = True
        self._changed.set()
        return max(due - clock(), 0)

    def _heartbeat_soon(self) -> None:
        """The heartbeat returns a job that was not reported, frees a key, or shows a change."""
        self._owes_heartbeat = True
        if self._heartbeats:
            self._heartbeats.wake()

    def _listed(self) -> list[Job]:
        """The jobs that a heartbeat lists."""
        # In this order, because a job becomes overdue before it leaves `_jobs`.
        jobs = [held.job for held in self._jobs.copy().values()]
        return [job for job in self._overdue.copy().values() if job not in jobs] + jobs

    async def _heartbeat(self, link: Link) -> None:
        self._owes_heartbeat = False
        jobs = [held.job for held in self._jobs.copy().values()]
        listed, sent = self._listed(), clock()
        hung = sum(job._lost_at is not None and job._lost_at + _HANGS_AFTER < sent for job in jobs)
        takes_jobs = hung < self._capacity and not self._is_stopping
        if self._stand_in:
            self._stand_in.note_heartbeat(takes_jobs=takes_jobs)
        renewed = await link.renew(listed, takes_jobs=takes_jobs, timeout=self._timeout)
        for token in renewed["lost"]:
            if held := self._jobs.get(token):
                held.job._lose()
        self._note(renewed["standing"], sent)
        if renewed["has_more"]:
            self._has_more = True

    async def _acknowledge(self, link: Link) -> None:
        while (asked := self._asked) > self._acknowledged:
            token, sent = next(iter(self._jobs.copy()), 0), clock()
            try:
                self._note(await link.acknowledge(*asked, token), sent)
            except RefusedError as error:
                if error.refusal != "bad_phase":
                    raise
            self._acknowledged = asked
            # After a resize, there may be jobs for this worker.
            self._has_more = True

    def _note(self, standing: JobsStanding, sent: float) -> None:
        self._patience.recovered()
        self._timer.restart(sent, standing["left_ms"] / 1000)
        if standing["asked"] and (standing["epoch"], standing["phase"]) > self._asked:
            self._asked = (standing["epoch"], standing["phase"])
            if self._heartbeats:
                self._heartbeats.wake()

    async def _follow(self, link: Link, position: int | str | None) -> None:
        """Reacts to the queue's events. They only save waiting for the next heartbeat."""
        topics = [f"{kind}:{self._post.queue}" for kind in ("ready", "cancelled", "ring")]
        while self._link is link:
            cursor = Cursor("jobs", topics, "", position)
            stream = Stream(self._engine, cursor, self._timeout)
            try:
                await stream.begin()
                while self._link is link:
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
            self._has_more = True
            self._changed.set()
        elif event.data.get("what") == "phase" or any(
            held.job.id == event.data.get("job") for held in self._jobs.copy().values()
        ):
            self._heartbeat_soon()
