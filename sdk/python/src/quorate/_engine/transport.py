"""Runs a request from its first attempt to its reply or error, and keeps the list of servers current."""

import asyncio
import random
import time
from dataclasses import replace
from typing import Any

import anyio

from .._core.errors import Error, NotAppliedError
from .._core.request import Request
from .._core.retry import Failure, Retries
from .._core.servers import Servers
from .http import Http
from .tasks import Tasks, log

STATUS = Request("GET", "/v1/cluster")
_PROBE = Request("GET", "/v1/cluster/whoami")
# The number of queries in flight. Others wait, so that they delay no command or renewal.
_QUERIES_MAX = 16
# Seconds between two looks at the membership: usually, and after a request had to change its server.
_REFRESH = 20
_REFRESH_AFTER_MOVE = 0.5
# A server itself waits half a second for members that are down.
_LOOK_LIMIT = 2
# How long the first command or watch waits for the membership.
_FIRST_LOOK = 0.3


class Transport:
    def __init__(self, http: Http, servers: Servers, tasks: Tasks, attempt_timeout: float) -> None:
        self.http = http
        self.servers = servers
        self._tasks = tasks
        self._attempt_timeout = attempt_timeout
        self._queries = asyncio.Semaphore(_QUERIES_MAX)
        self._follower: asyncio.Task[None] | None = None
        self._looked = asyncio.Event()
        self._moved = asyncio.Event()

    def retries(self, *, is_poll: bool = False) -> Retries:
        return Retries(self.servers, self._attempt_timeout, is_poll=is_poll)

    async def query(self, request: Request, timeout: float) -> Any:
        """Like `call`, but waits for a connection slot first. A long poll needs none."""
        if request.wait:
            return await self.call(request, timeout)
        deadline = time.monotonic() + timeout
        try:
            with anyio.fail_after(timeout):
                await self._queries.acquire()
        except TimeoutError:
            raise NotAppliedError("not applied: earlier queries got no reply before the timeout") from None
        try:
            return await self.call(request, deadline - time.monotonic())
        finally:
            self._queries.release()

    async def call(self, request: Request, timeout: float, retries: Retries | None = None) -> Any:
        """Retries a request until it is answered or refused. The timeout begins after a poll's wait."""
        is_poll = bool(request.wait) or request.is_stream
        retries = retries or self.retries(is_poll=is_poll)
        wait_until = time.monotonic() + request.wait
        deadline = wait_until + timeout
        maybe_applied = False
        while (now := time.monotonic()) < deadline:
            if request.wait:
                request = replace(request, wait=max(wait_until - now, 0))
            limit = min(request.wait + retries.attempt_timeout, deadline - now)
            answer = await self.http.attempt(request, retries.server, limit)
            if not isinstance(answer, Failure):
                # A poll may have gone to any server with room for it.
                self.answered(retries, prefer=not is_poll)
                return answer
            maybe_applied |= request.is_change and answer.maybe_applied
            if not await self.pause(retries, answer, deadline):
                break
        raise retries.error(maybe_applied)

    async def pause(self, retries: Retries, failure: Failure, deadline: float) -> bool:
        """Waits until the next attempt is due. Returns False at once if it would be useless."""
        log.debug("attempt failed: %s: %s", retries.server, failure.cause)
        pause = retries.after(failure)
        if pause is not None:
            await asyncio.sleep(min(pause, deadline - time.monotonic()))
        return pause is not None

    def answered(self, retries: Retries, *, prefer: bool = True) -> None:
        if retries.failed:
            self._moved.set()
            if prefer:
                self.servers.prefer(retries.server)
        if self._follower is None:
            self._follower = self._tasks.spawn(self._follow_members())

    def broke(self, server: str) -> None:
        """Records that a server has ended a stream."""
        self.servers.avoid(server)
        self._moved.set()

    async def know_members(self) -> None:
        """After the first answer, waits a moment, so that the client does not depend on one server."""
        with anyio.move_on_after(_FIRST_LOOK):
            await self._looked.wait()

    async def _follow_members(self) -> None:
        while True:
            self._moved.clear()
            try:
                await self._look()
            except Error as error:
                log.debug("cannot fetch the members: %s", error)
            self._looked.set()
            with anyio.move_on_after(_REFRESH * random.uniform(0.75, 1.25)):
                await self._moved.wait()
            await asyncio.sleep(_REFRESH_AFTER_MOVE if self._moved.is_set() else 0)

    async def _look(self) -> None:
        primary = self.servers.learn(await self.call(STATUS, _LOOK_LIMIT))
        # Commands to the primary need no forwarding, but its address may be unreachable from here.
        if primary and primary != self.servers.order[0]:
            if isinstance(await self.http.attempt(_PROBE, primary, self._attempt_timeout), Failure):
                self.servers.avoid(primary)
            else:
                self.servers.prefer(primary)
