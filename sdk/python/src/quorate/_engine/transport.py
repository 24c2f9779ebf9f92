"""Runs a request from its first attempt to its reply or error, and keeps the list of servers current."""

import math
import random
import time
from typing import Any

from .._core.errors import Error, NotAppliedError
from .._core.poll import SLICE, Poll, slice_for
from .._core.request import Request
from .._core.retry import Failure, Kind, Retries
from .._runtime.base import Runtime, log
from .._runtime.waits import Flag, NoSlotError, Slots
from .cluster import Cluster
from .connection import Connection
from .http import Http, OpenAttempts
from .lookout import Lookout
from .probes import Probes
from .survey import Survey

STATUS = Request("GET", "/v1/cluster")
# The number of queries in flight. Others wait, so that they delay no command or renewal.
_QUERIES_MAX = 32
# Seconds between two looks at the membership: usually, and after a request had to change its server.
_REFRESH = 20
_REFRESH_AFTER_MOVE = 0.5
# A server itself waits half a second for members that are down.
_LOOK_LIMIT = 2
# How long the first command or watch waits for the membership.
_FIRST_LOOK = 0.3
# How often a poll whose token was refused reads its file again.
_TOKEN_PAUSE = 0.2
_MISSES_TEST_CLUSTER = (
    "wrong_cluster: a test cluster is running, but this client had already taken other servers from the environment "
    "or the saved login. Create it after the test cluster has started, or name its servers"
)


class Transport:
    def __init__(self, runtime: Runtime, cluster: Cluster) -> None:
        self.http = Http(runtime, cluster)
        self.servers = cluster.servers
        self._runtime = runtime
        self._access = cluster.access
        self._attempt_timeout = cluster.attempt_timeout
        self._probes = Probes(runtime, self.http, self.servers, cluster.attempt_timeout)
        self._lookout = Lookout(runtime, self.http, self.servers, cluster.attempt_timeout)
        self._survey = Survey(runtime, self.http, self.servers)
        self._queries = Slots(runtime, _QUERIES_MAX)
        self._polls: set[Poll] = set()
        # The addresses at which a caller has given up since their last answer.
        self._suspects: set[str] = set()
        self._follower = runtime.spawn(self._look, after=math.inf)
        self._is_following = False
        self._looked = Flag(runtime)
        self._looked_at = -math.inf

    def retries(self, *, is_poll: bool = False, is_urgent: bool = False) -> Retries:
        return Retries(self.servers, self._attempt_timeout, is_poll=is_poll, is_urgent=is_urgent)

    def slice(self) -> float:
        """How long a long poll should wait, if its caller asks again and again."""
        return slice_for(SLICE, len(self._polls))

    async def query(self, request: Request, timeout: float) -> Any:
        """Like `call`, but waits for a connection slot first. A long poll needs none."""
        if request.wait:
            return await self.poll(request, timeout)
        try:
            return await self._queries.run(self._call, request, time.monotonic() + timeout, timeout=timeout)
        except NoSlotError:
            raise NotAppliedError("not applied: earlier queries got no reply before the timeout") from None

    async def call(self, request: Request, timeout: float, retries: Retries | None = None) -> Any:
        """Retries a request until it is answered or refused."""
        if request.wait:
            return await self.poll(request, timeout)
        return await self._call(request, time.monotonic() + timeout, retries)

    async def _call(self, request: Request, deadline: float, retries: Retries | None = None) -> Any:
        retries = retries or self.retries(is_urgent=request.is_urgent)
        maybe_applied = False
        # On a slow cluster, each short attempt to renew a lease or open a session could end before its reply.
        overdue: OpenAttempts = []
        try:
            while time.monotonic() < deadline:
                answer = await self.attempt(request, retries, deadline, overdue if request.method == "POST" else None)
                if not isinstance(answer, Failure):
                    return answer
                if (late := await self.http.late_reply(overdue)) is not None:
                    return late
                maybe_applied |= request.is_change and answer.maybe_applied
                if not await self.pause(retries, answer, deadline):
                    break
        finally:
            for _, connection in overdue:
                connection.socket.close()
        raise retries.error(maybe_applied)

    async def poll(self, request: Request, timeout: float, *, slice: float = SLICE) -> Any:
        """Runs a long poll. The timeout begins after its wait."""
        poll, retries = Poll(request, time.monotonic(), slice), self.retries(is_poll=True)
        deadline = poll.until + timeout
        try:
            if not self._is_following:
                # The client learns the members after its first answer, and needs them if this server hangs.
                poll.hurry()
            if slice <= SLICE:
                self._polls.add(poll)
            while (now := time.monotonic()) < deadline:
                answer = await self.attempt(poll.next(now, len(self._polls)), retries, deadline)
                if isinstance(answer, Failure):
                    poll.hurry()
                    if answer.awaits_token and time.monotonic() < poll.until:
                        await self._runtime.sleep(min(_TOKEN_PAUSE, timeout / 2))
                    elif not await self.pause(retries, answer, deadline):
                        break
                elif poll.is_final(time.monotonic()):
                    return answer
                else:
                    retries.restart(retries.server)
        finally:
            self._polls.discard(poll)
        raise retries.error(maybe_applied=False)

    async def attempt(
        self, request: Request, retries: Retries, deadline: float, overdue: OpenAttempts | None = None
    ) -> Any:
        """Makes the next attempt of a request. Returns what `Http.attempt` does."""
        if self._access.misses_test_cluster():
            return Failure(Kind.FINAL, _MISSES_TEST_CLUSTER, problem={"code": "wrong_cluster"})
        if self._survey.is_due:
            await self._survey.run(deadline)
        if self._survey.failure:
            return self._survey.failure
        server = retries.choose()
        if server in self._suspects:
            # Callers who always cancel before an attempt's limit would never leave a server that hangs.
            self._probes.start(server)
        # The routes of the cluster wait for members that are down.
        on_slow = None if request.wait or request.target.startswith(STATUS.target) else self._lookout.start
        limit = request.wait + retries.attempt_timeout
        try:
            answer = await self.http.attempt(request, server, limit, deadline, on_slow, overdue)
        except BaseException:
            if not request.wait:
                self._suspects.add(server)
            raise
        self._suspects.discard(server)
        if not isinstance(answer, Failure) and (retries.failed or not self._is_following):
            # A poll may have gone to any server with room for it.
            if retries.failed and not retries.is_poll:
                self.servers.prefer(server)
            self._follower.wake()
            self._is_following = True
        return answer

    async def pause(self, retries: Retries, failure: Failure, deadline: float) -> bool:
        """Waits until the next attempt is due. Returns False at once if it would be useless."""
        log.debug("attempt failed: %s: %s", retries.server, failure.cause)
        if failure.kind is Kind.SLOW and retries.is_poll:
            self._went_silent(retries.server)
        pause = retries.after(failure)
        if pause is None:
            return False
        self._probes.start_all()
        if pause:
            await self._probes.found.wait(min(pause, deadline - time.monotonic()))
        return True

    def _went_silent(self, server: str) -> None:
        """Restarts the other polls at an address, unless it still answers some, as a proxy may."""
        is_news = server not in self.servers.silent
        self.servers.avoid(server, is_silent=True)
        if is_news and self.servers.unheard_for(server) >= SLICE:
            self.http.pool(server).move_attempts()

    def broke(self, server: str, connection: Connection, *, is_silent: bool) -> None:
        """Records that a stream has ended, or gone silent."""
        if is_silent:
            self.http.pool(server).avoid(connection)
            self._went_silent(server)
        self.servers.avoid(server)
        self._probes.start_all()
        self._follower.wake()

    async def know_members(self, deadline: float = math.inf) -> None:
        """After the first answer, waits a moment, so that the client does not depend on one server."""
        if self.servers.discovers and not self._runtime.lacks_threads:
            await self._looked.wait(min(_FIRST_LOOK, (deadline - time.monotonic()) / 2))

    async def _look(self) -> float:
        if (early := self._looked_at + _REFRESH_AFTER_MOVE - time.monotonic()) > 0:
            return early
        self.http.trim()
        try:
            if self.servers.discovers or len(self.servers.order) > 1:
                primary = self.servers.learn(await self.call(STATUS, _LOOK_LIMIT))
                # Commands to the primary need no forwarding, but its address may be unreachable from here.
                if primary and primary != self.servers.best():
                    self._probes.start(primary)
        except Error as error:
            log.debug("cannot fetch the members: %s", error)
        self._looked_at = time.monotonic()
        self._looked.set()
        return _REFRESH * random.uniform(0.75, 1.25)
