"""Job queues and their workers."""

import inspect
import json
import secrets
import socket
from typing import Any

from .._bridge import AsyncBridge, AsyncHandler
from .._core.errors import Error
from .._core.job import FinalError, Job, JobFailedError, fit_result
from .._core.request import check_name, encode, present
from .._core.timer import Duration, millis, time_left
from .._engine.member import Member, Post
from .._engine.outcome import wait_job
from .._runtime.base import log
from ..types import JobsResult, JobsSubmit
from .caller import AsyncCaller

# The full name, because a user's service may be called `queues`.
_QUEUES = "quorate-queues"


def _is_generator_function(handler: object) -> bool:
    return inspect.isgeneratorfunction(handler) or inspect.isasyncgenfunction(handler)


class AsyncWorker:
    """Takes jobs from a queue, one at a time. A job runs at least once."""

    def __init__(self, caller: AsyncCaller, handler: AsyncHandler, post: Post) -> None:
        if inspect.iscoroutinefunction(handler) and not AsyncBridge.AWAITS:
            raise TypeError("the handler is a coroutine function, which needs the client for asyncio")
        self._caller = caller
        self._handler = handler
        self._post = post
        self._running: tuple[AsyncBridge, Member] | None = None
        self._is_stopped = False

    async def run(self) -> None:
        """Works until `stop` or the client's end, also through an outage. An interruption returns the job.

        Raises a lasting error, and the refusal `fenced` if the worker's client has lost a fence.
        """
        if self._running:
            raise RuntimeError("this worker is already running; create one for each job that runs at a time")
        bridge = self._caller.bridges.here()
        member = Member(bridge.engine, self._post, self._caller.timeout, self._caller.fences)
        self._running = bridge, member
        try:
            while not self._is_stopped and (job := await bridge.run(member.next)):
                await bridge.run(member.finish, job, *await self._attempt(bridge, job))
        except Error:
            if not bridge.engine.is_closing:
                raise
        finally:
            self._running = None
            await bridge.tidy(member.leave)

    def stop(self) -> None:
        """Makes `run` return after the current job. Any thread or signal handler may call this."""
        self._is_stopped = True
        if running := self._running:
            bridge, member = running
            bridge.soon(member.stop)

    async def _attempt(self, bridge: AsyncBridge, job: Job) -> tuple[str, str | None]:
        """Returns the result and the error."""
        try:
            result = await bridge.attend(self._handler, job)
            if inspect.iscoroutine(result) or _is_generator_function(self._handler):
                raise TypeError(f"the handler has returned a {type(result).__name__}, and not done its work")
        except Exception as error:  # noqa: BLE001 - any error of the handler fails only its job
            log.warning("job failed: %d", job.id, exc_info=True)
            job._is_final = isinstance(error, FinalError)
            return "", f"{type(error).__name__}: {error}"
        finally:
            job._has_ended = True
        return fit_result(result), None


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
        """
        if unique is None and unique_for is not None:
            raise ValueError("unique_for needs a key; pass it as unique")
        fields = present(
            queue=self.name,
            payload=payload if isinstance(payload, str) else encode(payload).decode(),
            key=key,
            priority=priority,
            delay_ms=millis("delay", delay),
            attempts=attempts,
            backoff_ms=None if backoff is None else millis("backoff", backoff),
            unique=unique,
            unique_for_ms=None if unique_for is None else millis("unique_for", unique_for),
        )
        reply: JobsSubmit = await self._caller.call("jobs" if unique is None else _QUEUES, "submit", fields)
        return reply["id"]

    async def job(self, id: int) -> JobsResult:
        """Returns a job with its `state`, `result` and `error`."""
        job: JobsResult = await self._caller.query("jobs", "result", {"id": id})
        return job

    async def wait(self, id: int, timeout: Duration | None = None) -> JobsResult:
        """Like `job`, but waits until the `state` is `done`, `dead` or `cancelled`, also through an outage.

        Raises `TimeoutError` after `timeout`. That does not cancel the job.
        """
        bridge = await self._caller.bridge()
        return await bridge.run(wait_job, bridge.engine, id, time_left(timeout), self._caller.timeout)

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
        await self._caller.call(_QUEUES, "pause", {"queue": self.name})

    async def resume(self) -> None:
        """Lets the jobs of a paused queue start again."""
        await self._caller.call(_QUEUES, "resume", {"queue": self.name})

    def worker(
        self, handler: AsyncHandler, *, name: str | None = None, lease: Duration = 5, until_empty: bool = False
    ) -> AsyncWorker:
        """Returns a worker. Its method `run` calls `handler` for each job.

        Args:
            handler: Returns the job's result: a text, bytes, or a value for JSON, of which the cluster keeps
                64 KiB. If it raises an exception, the attempt has failed. After `FinalError`, no other follows.
            name: Unique in the queue; by default, the host's name and a random suffix.
            lease: After this time without a heartbeat, the job passes to another worker.
            until_empty: Stop when the queue has no job that could run now or later.
        """
        if name is None:
            name = f"{socket.gethostname()[:48]}-{secrets.token_hex(4)}"
        return AsyncWorker(self._caller, handler, Post(self.name, name, millis("lease", lease), until_empty))
