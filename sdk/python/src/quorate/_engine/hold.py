"""Gets a lock, keeps it, and gives it back.

Each claim has a lease of its own. So revoking the lease ends the claim whether it waits, is held, or is
still in flight. A repeated acquire finds the earlier claim, so a waiter keeps its place in an outage.
A waiter has to collect its grant, so the lock soon passes over one that is gone.
"""

import asyncio
import math
import time
from collections.abc import Coroutine
from dataclasses import dataclass
from typing import Any

import anyio

from .._core.errors import Error, NotAppliedError, RefusedError
from .._core.request import query, urgent
from .._core.session import Command
from .._core.timer import Timer, clock
from ..types import LocksHolder
from .engine import Engine
from .patience import Patience
from .tasks import log

# The full name, because a user's service may be called `locks`.
LOCKS = "quorate-locks"
# The pause after a failed renewal or release. It is short, because the lease is running.
_RETRY_PAUSE = 0.05
# The longest sleeps before a look at the clock, because a sleep does not count a suspend.
_TIMER_CHECK = 0.25
_RENEWAL_CHECK = 1
# How long a lock is held before the client begins to watch for a forced release.
_WATCH_DELAY = 1
# How long one poll of an observer waits, and so how long a server that hangs can delay it.
_LEADER_POLL_MS = 10_000
_WAIT_MAX = 365 * 24 * 3600
# How servers reject a command that is newer than the cluster's version.
_TOO_NEW = ("bad_request", "not_found", "unknown_service")


@dataclass(frozen=True)
class Claim:
    """What a caller asks for."""

    name: str
    ttl_ms: int
    wait: float | None
    permits: int
    value: str


class Hold:
    """One claim, from its acquire until its release or loss."""

    def __init__(self, engine: Engine, claim: Claim, timeout: float) -> None:
        self._engine = engine
        self._claim = claim
        self._timeout = timeout
        self._ttl = claim.ttl_ms / 1000
        self._lease: int | None = None
        # The time before the first attempt of the last command that renewed the lease.
        self._renewed = -math.inf
        self._tasks: list[asyncio.Task[Any]] = []
        self._revoking: asyncio.Task[None] | None = None
        self._ended = asyncio.Event()
        self._was_queued = False
        self._patience = Patience("lock", claim.name)
        # The lasting error that has ended the hold.
        self.error: Error | None = None
        # It runs from the grant.
        self.timer = Timer(-math.inf, 0)

    async def acquire(self) -> int:
        """Returns the fencing token. If it fails or is cancelled, call `release`."""
        self._engine.releases.add(self.release)
        token: int = await self._spawn(self._pursue())
        self._spawn(self._watch_timer())
        self._spawn(self._watch_grant(token))
        return token

    async def release(self, timeout: float) -> None:
        """Waits up to `timeout` for the cluster. The client keeps trying after that."""
        self._end()
        if self._revoking:
            await asyncio.wait([self._revoking], timeout=timeout)

    async def wait_ended(self, timeout: float | None) -> None:
        with anyio.move_on_after(timeout):
            await self._ended.wait()

    def _spawn(self, work: Coroutine[Any, Any, Any]) -> asyncio.Task[Any]:
        self._tasks.append(self._engine.tasks.spawn(work))
        if self._ended.is_set():
            self._tasks[-1].cancel()
        return self._tasks[-1]

    async def _pursue(self) -> int:
        name, wait = self._claim.name, self._claim.wait
        until = math.inf if wait is None else time.monotonic() + wait
        while True:
            try:
                token = await self._await_turn(until)
            except Error as error:
                # After a change of the token file, the lease may belong to another token.
                if error.refusal in ("lease_ended", "not_owner"):
                    self._lease = None
                    if time.monotonic() >= until + self._timeout:
                        raise self._too_late(error) from error
                elif not error._may_pass:
                    raise
                elif time.monotonic() < until:
                    await self._patience.pause(error)
                elif isinstance(error, RefusedError):
                    raise
                else:
                    raise self._too_late(error) from error
                continue
            timer = Timer(self._renewed, self._ttl)
            # After a pause or an outage, the lease may have ended since. The next acquire renews it.
            if token is not None and timer.remaining >= self._ttl / 2:
                self.timer = timer
                return token
            if token is None and time.monotonic() >= until:
                raise self._too_late()
            if time.monotonic() >= until + self._timeout:
                raise NotAppliedError(f"not applied: the cluster was too slow to grant {name!r}; use a longer ttl")

    def _too_late(self, cause: Error | None = None) -> Error:
        """The error at the end of the wait. No outcome is unknown, because `release` ends any claim."""
        name, wait = self._claim.name, self._claim.wait
        if cause is None or self._was_queued:
            return RefusedError(f"locked: {name!r} was not free within {wait} s", code="refused", refusal="locked")
        return NotAppliedError(f"not applied: {name!r} was not granted within {wait} s: {cause}", code=cause.code)

    async def _await_turn(self, until: float) -> int | None:
        """Makes the claim. Returns its token, or None if the claim has ended or the wait is over."""
        claim, lease = self._claim, self._lease or await self._create_lease()
        key = {"name": claim.name, "lease": lease}
        fields = {**key, "permits": claim.permits, "value": claim.value, "wait_ms": _left_ms(until, _WAIT_MAX)}
        started = clock()
        turn = await self._ask(fields)
        self._note_renewal(started)
        self._was_queued = turn["token"] is None
        self._patience.recovered()
        # A server that hangs delays a hand-over no longer than a holder that has died.
        while _is_waiting(turn) and (wait_ms := _left_ms(until, self._ttl)):
            # A lease read saves a round. A grant can end right after any answer, so an old one does no harm.
            poll = query(LOCKS, "claim", {**key, "read": "lease", "wait_ms": wait_ms})
            turn = await self._engine.transport.call(poll, self._timeout)
        if turn.get("state") == "offered":
            started = clock()
            turn = await self._engine.transport.call(urgent(LOCKS, "collect", key), self._timeout)
            self._note_renewal(started)
        token: int | None = turn["token"]
        return token

    async def _ask(self, fields: dict[str, object]) -> Any:
        if fields["wait_ms"]:
            try:
                return await self._engine.command(Command(LOCKS, "enqueue", fields, self._timeout))
            except RefusedError as error:
                if error.refusal is not None or error.code not in _TOO_NEW:
                    raise
        return await self._engine.command(Command(LOCKS, "acquire", fields, self._timeout))

    async def _create_lease(self) -> int:
        started = clock()
        created = await self._engine.command(
            Command(LOCKS, "create_lease", {"ttl_ms": self._claim.ttl_ms}, self._timeout)
        )
        lease: int = created["lease"]
        self._lease, self._renewed = lease, started
        self._spawn(self._keep(lease))
        return lease

    def _note_renewal(self, started: float) -> None:
        self._renewed = max(self._renewed, started)
        self.timer.extend(started, self._ttl)

    async def _keep(self, lease: int) -> None:
        """Renews the lease whenever a third of its TTL has passed."""
        request = urgent(LOCKS, "renew_lease", {"lease": lease})
        while self._lease == lease:
            started = clock()
            if (due_in := self._renewed + self._ttl / 3 - started) > 0:
                await asyncio.sleep(min(due_in, _RENEWAL_CHECK))
                continue
            try:
                # The short limit leaves time for another server, if one hangs.
                await self._engine.transport.call(request, min(self._timeout, self._ttl / 3))
            except Error as error:
                if error._may_pass:
                    await asyncio.sleep(_RETRY_PAUSE)
                    continue
                # A waiter learns of it from its own requests.
                if self._lease == lease and self.timer.remaining:
                    self._lose(error)
                return
            if self._lease == lease:
                self._note_renewal(started)

    async def _watch_timer(self) -> None:
        while left := self.timer.remaining:
            await asyncio.sleep(min(left, _TIMER_CHECK))
        self._lose("its lease could not be renewed in time")

    async def _watch_grant(self, token: int) -> None:
        poll = query(LOCKS, "held", {"token": token, "wait_ms": self._claim.ttl_ms})
        while self.timer.remaining:
            await asyncio.sleep(_WATCH_DELAY)
            try:
                if not (await self._engine.transport.call(poll, self._timeout))["held"]:
                    self._lose("its grant has ended")
            except Error as error:
                # The client may be allowed to renew, although this query is forbidden.
                if error.is_lasting and error.code != "forbidden":
                    self._lose(error)
                # Any other error says nothing about the grant. If the failure lasts, the timer ends.
                log.debug("cannot watch the lock %r: %s", self._claim.name, error)

    def _lose(self, cause: str | Error) -> None:
        if not self._ended.is_set():
            self.error = cause if isinstance(cause, Error) and cause.is_lasting else None
            self._end()
            log.warning("lock lost: %r: %s", self._claim.name, cause)

    def _end(self) -> None:
        self.timer.end()
        self._ended.set()
        for task in self._tasks:
            task.cancel()
        lease, self._lease = self._lease, None
        self._revoking = self._revoking or self._engine.tasks.spawn(self._revoke(lease))

    async def _revoke(self, lease: int | None) -> None:
        """Insists, because an outage does not count towards the TTL."""
        while lease is not None:
            try:
                await self._engine.transport.call(urgent(LOCKS, "revoke_lease", {"lease": lease}), self._timeout)
                break
            except Error as error:
                log.debug("cannot release the lock %r: %s", self._claim.name, error)
                if not error._may_pass:
                    break
            await asyncio.sleep(_RETRY_PAUSE)
        self._engine.releases.discard(self.release)


def _is_waiting(turn: dict[str, object]) -> bool:
    return turn["token"] is None and turn.get("state", "waiting") == "waiting"


def _left_ms(until: float, most: float) -> int:
    return math.ceil(max(min(until - time.monotonic(), most), 0) * 1000)


async def next_leader(engine: Engine, name: str, known: int | None, timeout: float) -> LocksHolder | None:
    """Waits until the token of an election's leader is not `known`, also through an outage."""
    poll = query(LOCKS, "leader", {"name": name, "known": known, "wait_ms": _LEADER_POLL_MS})
    patience = Patience("leader", name)
    while True:
        try:
            leader: LocksHolder | None = (await engine.transport.call(poll, timeout))["leader"]
            if (leader["token"] if leader else None) != known:
                return leader
            patience.recovered()
        except Error as error:
            if not error._may_pass:
                raise
            await patience.pause(error)
