"""Job queues and their workers."""

import asyncio
import inspect
import json
import os
import secrets
import socket
import threading
from contextlib import suppress
from typing import Any

from typing_extensions import Unpack

from .._bridge import AsyncBridge, AsyncHandler
from .._core import writes
from .._core.errors import Error
from .._core.job import Failure, Job, JobFailedError, failure, guard_result, is_from_signal, storable_result
from .._core.pipeline import JobOptions, Submitted, submitted
from .._core.request import check_name, present
from .._core.timer import Duration, millis, positive, time_left
from .._core.writes import QUEUES, SCHEDULES
from .._engine.member import Member, Post
from .._engine.outcome import wait_job
from .._runtime.base import log
from .._runtime.signals import stop_on
from ..types import JobsJobRow, JobsResult, SchedulesScheduleRow
from .caller import AsyncCaller

_CONCURRENCY_MAX = 2048


def _asks_to_stop(error: BaseException) -> bool:
    """Whether the program interrupts the caller of `run`, so that the job is not to blame."""
    if isinstance(error, asyncio.CancelledError):
        return AsyncBridge.AWAITS
    is_interrupt = isinstance(error, KeyboardInterrupt | GeneratorExit) or type(error).__name__ == "GreenletExit"
    return is_interrupt or (not isinstance(error, Exception) and is_from_signal(error))


def _is_generator_function(handler: object) -> bool:
    return inspect.isgeneratorfunction(handler) or inspect.isasyncgenfunction(handler)


class AsyncWorker:
    """Takes jobs from a queue. A job runs at least once."""

    def __init__(self, caller: AsyncCaller, handler: AsyncHandler, post: Post) -> None:
        if inspect.iscoroutinefunction(handler) and not AsyncBridge.AWAITS:
            raise TypeError("the handler is a coroutine function, which needs the client for asyncio")
        self._caller = caller
        self._handler = handler
        self._post = post
        self._running: tuple[AsyncBridge, Member] | None = None
        self._is_stopped = False
        self._has_run = False
        # Whether the caller of `run` itself runs the handler.
        self._is_inline = post.concurrency == 1 and post.job_timeout is None

    async def run(self) -> None:
        """Works until `stop` or the client's end, also through an outage. An interruption returns the jobs.

        Raises a permanent error, and the refusal `fenced` if the worker's client has lost a fence.
        """
        if self._running:
            raise RuntimeError("this worker is already running; to run more jobs at once, set its concurrency")
        bridge = self._caller.bridges.here()
        member = Member(bridge.engine, self._post, self._caller.timeout, self._caller.fences)
        self._running = bridge, member
        self._has_run = True
        try:
            if self._is_stopped:
                member.stop()
            while jobs := await bridge.run(member.next):
                for job in jobs:
                    if self._is_inline:
                        await self._work(bridge, member, job)
                    else:
                        bridge.start(self._work_aside, bridge, member, job)
        except Error:
            if not bridge.engine.is_closing:
                raise
        finally:
            self._running = None
            await bridge.tidy(member.leave)

    def stop(self) -> None:
        """Makes `run` return after the current jobs. Any thread or signal handler may call this."""
        self._is_stopped = True
        if running := self._running:
            bridge, member = running
            bridge.soon(member.stop)

    def stop_on(self, *signals: int) -> None:
        """Calls `stop` on these signals. Call it on the main thread.

        A handler that the program has set before still runs. The signal has its earlier effect if it is
        repeated after a second, if all its workers have ended, and in a forked child.
        """
        for number in signals:
            stop_on(number, self._stop_by_signal)

    def _stop_by_signal(self) -> bool:
        has_ended = self._has_run and not self._running
        self.stop()
        return not has_ended

    async def _work_aside(self, bridge: AsyncBridge, member: Member, job: Job) -> None:
        # The client was closed, which `run` notices too.
        with suppress(Error):
            await self._work(bridge, member, job)

    async def _work(self, bridge: AsyncBridge, member: Member, job: Job) -> None:
        outcome: str | Failure
        exit, pid = None, os.getpid()
        try:
            result = await bridge.attend(self._handler, job)
            if inspect.iscoroutine(result) or _is_generator_function(self._handler):
                raise TypeError(f"the handler has returned a {type(result).__name__}, and not done its work")
            outcome = storable_result(result)
        except BaseException as error:
            if (self._is_inline or AsyncBridge.AWAITS) and _asks_to_stop(error):
                raise
            if isinstance(error, SystemExit) and os.getpid() != pid and not self._is_inline:
                # The handler has forked, and this thread is all that its child has.
                os._exit(error.code if isinstance(error.code, int) else int(error.code is not None))
            log.warning("job failed: %d", job.id, exc_info=True)
            outcome = failure(error)
            # On the main thread, `sys.exit` still ends the program, but only after the attempt has counted.
            is_main = self._is_inline and threading.current_thread() is threading.main_thread()
            exit = error if is_main and not isinstance(error, Exception) else None
        finally:
            job._end()
        try:
            await bridge.run(member.finish, job, outcome, self._is_inline and not self._is_stopped and not exit)
        finally:
            if exit:
                raise exit


class AsyncQueue:
    """A queue of jobs."""

    def __init__(self, caller: AsyncCaller, name: str) -> None:
        self._caller = caller
        self.name = check_name("queue", name)

    async def submit(
        self,
        payload: object,
        *,
        key: str | None = None,
        priority: int | None = None,
        delay: Duration = 0,
        attempts: int | None = None,
        backoff: Duration | None = None,
        unique: str | None = None,
        unique_for: Duration | None = None,
        unique_while_pending: bool = False,
        max_backoff: Duration | None = None,
        at_most_once: bool = False,
    ) -> int:
        """Puts a job into the queue, and returns its id.

        Args:
            payload: The text that the handler gets, up to 64 KiB. Any other value is sent as JSON.
            key: Jobs of one key run one after the other, in the order of their submission.
            priority: From 0 to 9; by default 5. The highest runs first.
            delay: The time before the job may start.
            attempts: After this number of failures, the job becomes a dead letter.
            backoff: The pause before the second attempt. It doubles for each further one.
            unique: While the queue remembers this key, a repeat submits nothing, and returns the first job's id.
            unique_for: How long it remembers the key. By default 24 h, and until the job has ended.
            unique_while_pending: Instead of `unique_for`: it forgets the key as soon as the job has ended.
            max_backoff: The longest pause between two attempts, up to 30 days; by default 5 minutes. If it is
                given, each pause is also shortened at random, by up to half.
            at_most_once: The job never starts twice. Where another job would run again, it becomes a dead letter.
        """
        job = await self.enqueue(
            payload,
            key=key,
            priority=priority,
            delay=delay,
            attempts=attempts,
            backoff=backoff,
            max_backoff=max_backoff,
            unique=unique,
            unique_for=unique_for,
            unique_while_pending=unique_while_pending,
            at_most_once=at_most_once,
        )
        return job.id

    async def enqueue(self, payload: object, **options: Unpack[JobOptions]) -> Submitted:
        """Like `submit`, but returns the job's `id`, and whether this call has `created` it."""
        return submitted(await self._caller.call(*writes.job(self.name, payload, **options)))

    async def schedule(
        self,
        name: str,
        payload: object = "",
        *,
        cron: str | None = None,
        tz: str | None = None,
        every: Duration | None = None,
        **options: Unpack[JobOptions],
    ) -> None:
        """Lets the cluster submit a job for each slot, with the options of `submit`. It is safe to repeat.

        Args:
            name: Unique in the cluster. A schedule with this name is replaced.
            payload: As for `submit`.
            cron: An expression with five fields, such as `0 3 * * *`.
            tz: The IANA time zone of `cron`; by default UTC.
            every: Instead of `cron`: an interval of at least 1 s.
        """
        if options.get("at_most_once"):
            raise ValueError("the jobs of a schedule cannot have at_most_once")
        timing = present(cron=cron, tz=tz, every_ms=None if every is None else millis("every", every))
        job = writes.job(self.name, payload, **options).fields
        await self._caller.call(SCHEDULES, "add", {"name": name, "timing": timing, "job": job})

    async def unschedule(self, name: str) -> None:
        """Removes a schedule of this queue. Refused with `unknown_schedule` if there is none."""
        await self._caller.call(SCHEDULES, "remove", {"name": name, "queue": self.name})

    async def run_schedule(self, name: str) -> int:
        """Submits the job of a schedule now, even if that is paused, and returns its id."""
        return int((await self._caller.call(SCHEDULES, "run", {"name": name, "queue": self.name}))["job"])

    async def schedules(self) -> list[SchedulesScheduleRow]:
        """Returns the schedules of this queue, ordered by name."""
        rows, after = [], None
        while True:
            page = await self._caller.query(SCHEDULES, "list", {"queue": self.name, "after": after})
            rows += page["schedules"]
            if (after := page["next"]) is None:
                return rows

    async def dead(self) -> list[JobsJobRow]:
        """Returns the dead letters of this queue, ordered by id."""
        rows, after = [], 0
        while after is not None:
            page = await self._caller.query("jobs", "list", {"queue": self.name, "state": "dead", "after": after})
            rows += page["jobs"]
            after = page["next"]
        return rows

    async def job(self, id: int) -> JobsResult:
        """Returns a job with its `state`, `result`, `error` and `traceback`.

        If the result was too long or not text, reading `result` raises the refusal `result_not_stored`.
        """
        return guard_result(await self._caller.query("jobs", "result", {"id": id}))

    async def wait(self, id: int, timeout: Duration | None = None) -> JobsResult:
        """Like `job`, but waits until the `state` is `done`, `dead` or `cancelled`, also through an outage.

        Raises `TimeoutError` after `timeout`. That does not cancel the job.
        """
        bridge = await self._caller.bridge()
        return guard_result(await bridge.run(wait_job, bridge.engine, id, time_left(timeout), self._caller.timeout))

    async def wait_json(self, id: int, timeout: Duration | None = None) -> Any:
        """Like `wait`, but returns the result, parsed as JSON. Raises `JobFailedError` unless the job is done.

        An empty result is None. A text that the handler returns is stored as it is, so it must be JSON itself.
        """
        job = await self.wait(id, timeout)
        if job["state"] != "done":
            raise JobFailedError(f"job {id} is {job['state']}" + (f": {job['error']}" if job["error"] else ""))
        return json.loads(job["result"] or "null")

    async def cancel(self, id: int) -> None:
        """Cancels a job that has not ended, or a dead letter."""
        await self._caller.call("jobs", "cancel", {"id": id})

    async def retry(self, id: int) -> None:
        """Returns a dead letter or a cancelled job to the queue."""
        await self._caller.call("jobs", "retry", {"id": id})

    async def pause(self) -> None:
        """Lets no further job start. Running jobs continue, and the queue still accepts new ones."""
        await self._caller.call(QUEUES, "pause", {"queue": self.name})

    async def resume(self) -> None:
        """Lets the jobs of a paused queue start again."""
        await self._caller.call(QUEUES, "resume", {"queue": self.name})

    async def limit(self, rate: int | None, per: Duration = 1, *, per_key: bool = False) -> None:
        """Spreads `rate` attempts over each `per` seconds, in the queue or for each key. None removes the limit."""
        limit = None if rate is None else {"rate": rate, "per_ms": millis("per", per)}
        await self._caller.call(QUEUES, "limit", {"queue": self.name, "limit": limit, "per_key": per_key})

    def worker(
        self,
        handler: AsyncHandler,
        *,
        name: str | None = None,
        lease: Duration | None = None,
        until_empty: bool = False,
        concurrency: int = 1,
        job_timeout: Duration | None = None,
    ) -> AsyncWorker:
        """Returns a worker. Its method `run` calls `handler` for each job.

        Args:
            handler: Returns the job's result: up to 64 KiB of text, UTF-8 bytes, or a value for JSON.
                If it raises an exception, the attempt has failed. After `FinalError`, no other follows.
            name: Unique in the queue; by default, the host's name and a random suffix.
            lease: After this time without a heartbeat, the job passes to another worker. By default 5 s.
                If the process's workers have over 10 threads, it is half a second for each, up to 2 minutes.
            until_empty: Stop when the queue has no job that could run now or later.
            concurrency: How many jobs run at once, up to 2,048. Jobs of one key still run one after the other.
            job_timeout: After this time, the attempt fails, and `job.lost` is true. If the handler runs on, only
                the jobs of its key wait for it. With this option or a higher concurrency, handlers run on threads
                or tasks of their own.
        """
        if not isinstance(concurrency, int) or not 1 <= concurrency <= _CONCURRENCY_MAX:
            raise ValueError(f"concurrency must be a whole number from 1 to {_CONCURRENCY_MAX}, not {concurrency!r}")
        if name is None:
            name = f"{socket.gethostname()[:48]}-{secrets.token_hex(4)}"
        limit = None if job_timeout is None else positive("job_timeout", job_timeout)
        lease_ms = None if lease is None else millis("lease", lease)
        post = Post(self.name, name, lease_ms, until_empty, concurrency, limit)
        return AsyncWorker(self._caller, handler, post)
