"""Gets a lock, keeps it, and gives it back.

Each claim has a lease of its own. So revoking the lease ends the claim whether it waits, is held, or is
still in flight. A repeated acquire finds the earlier claim, so a waiter keeps its place in an outage.
A waiter has to collect its grant, so the lock soon passes over one that is gone.
"""

import math
import time
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

from .._core.block import Block
from .._core.errors import Error, NotAppliedError, RefusedError, closed
from .._core.request import query, urgent
from .._core.session import Command
from .._core.timer import Timer, clock
from .._runtime.base import Stopped, Task, log, open_files_max
from .._runtime.waits import Flag
from ..types import LocksHolder
from .engine import Engine
from .patience import Patience
from .renewals import CLOCK_CHECK, LOCKS, Renewals

# The longest time for which a caller who waits for the loss of a lock can miss a suspend.
_TIMER_CHECK = 0.25
# How long a lock is held before the client begins to watch for a forced release.
_WATCH_DELAY = 1
# How long a release waits to learn whether its grant has lasted.
_LAST_CHECK = 2
_GRANT_ENDED = "its grant has ended"
# How often a waiter without a long poll asks. It has 3 s to collect an offer.
_SHORT_POLL = 1
# How long one poll of an observer waits.
_LEADER_POLL_MS = 10_000
# How long a caller who has set no wait waits for the client's very first answer.
_FIRST_ANSWER = 60
_WAIT_MAX = 365 * 24 * 3600


@dataclass(frozen=True)
class Claim:
    """What a caller asks for."""

    name: str
    ttl_ms: int
    # None if the caller has set none. It may be infinite.
    wait: float | None
    permits: int
    value: str


class Hold:
    """One claim, from its acquire until its release or loss."""

    def __init__(self, engine: Engine, claim: Claim, timeout: float, block: Block | None) -> None:
        self.block = block
        self._engine = engine
        self._claim = claim
        self.timeout = timeout
        self.ttl = claim.ttl_ms / 1000
        self._renewals: Renewals | None = None
        # The time before the first attempt of the last command that renewed the lease.
        self._renewed = -math.inf
        self.renewal_due = -math.inf
        self._tasks: list[Task] = []
        self._ended = Flag(engine.runtime)
        self._is_ending = False
        self._was_queued = False
        self._patience = Patience(engine.runtime, "lock", claim.name)
        # The permanent error that has ended the hold.
        self.error: Error | None = None
        # Why the lock was lost, if it was.
        self.loss: str | None = None
        # It runs from the grant.
        self.timer = Timer(-math.inf, 0)

    async def acquire(self) -> int:
        """Returns the fencing token. If it fails or is cancelled, call `release`."""
        token = await self._pursue()
        if self._engine.is_closing:
            raise closed()
        runtime = self._engine.runtime
        self._tasks = [
            runtime.spawn(self._watch_timer, after=min(self.timer.remaining, CLOCK_CHECK)),
            runtime.spawn(partial(self._watch_grant, token), after=_WATCH_DELAY, is_long=True),
        ]
        return token

    async def release(self, timeout: float) -> None:
        """Waits up to `timeout` for the cluster. The client keeps trying after that."""
        self._engine.claims.pop(self, None)
        if self._renewals:
            await self._renewals.release(timeout)

    async def finish(self, token: int, timeout: float) -> None:
        """Like `release`, for a grant. Afterwards, `loss` says whether it has lasted until now."""
        deadline = time.monotonic() + timeout
        try:
            await self._watch_timer()
            if not self._is_ending:
                self._end()
                # The watch may not have seen a forced release yet.
                if await self._has_ended(token, min(timeout / 2, _LAST_CHECK)):
                    self.loss = _GRANT_ENDED
        except BaseException:
            await self.release(0)
            raise
        await self.release(deadline - time.monotonic())

    async def _has_ended(self, token: int, timeout: float) -> bool:
        """Without an answer, the timer has decided."""
        try:
            answer = await self._engine.transport.call(query(LOCKS, "held", {"token": token, "read": "lease"}), timeout)
        except Error as error:
            log.debug("cannot check the lock %r: %s", self._claim.name, error)
            return False
        return not answer["held"]

    async def wait_ended(self, timeout: float | None) -> None:
        until = math.inf if timeout is None else time.monotonic() + timeout
        with suppress(Stopped):
            while (held := await self._watch_timer()) and (left := until - time.monotonic()) > 0:
                await self._ended.wait(min(held, left, _TIMER_CHECK))

    async def _pursue(self) -> int:
        name, wait = self._claim.name, self._claim.wait
        until = math.inf if wait is None else time.monotonic() + wait
        # Without any answer so far, the addresses are probably wrong, and cron jobs would pile up.
        first_answer = time.monotonic() + _FIRST_ANSWER if wait is None else math.inf
        while True:
            try:
                token = await self._await_turn(until)
            except Error as error:
                if self._engine.is_closing:
                    raise closed() from None
                # After a change of the token file, the lease may belong to another token.
                if error.refusal in ("lease_ended", "not_owner"):
                    if self._renewals:
                        self._renewals.end()
                    self._renewals = None
                    if time.monotonic() >= until + self.timeout:
                        raise self._too_late(error) from error
                elif not error._may_pass:
                    raise
                elif time.monotonic() >= first_answer and not self._engine.transport.servers.have_answered:
                    raise NotAppliedError(f"not applied: no server has ever answered: {error}") from error
                elif time.monotonic() < until:
                    await self._patience.pause(error)
                elif isinstance(error, RefusedError):
                    raise
                else:
                    raise self._too_late(error) from error
                continue
            timer = Timer(self._renewed, self.ttl)
            # After a pause or an outage, the lease may have ended since. The next acquire renews it.
            if token is not None and timer.remaining >= self.ttl / 2:
                self.timer = timer
                return token
            if token is None and time.monotonic() >= until:
                raise self._too_late()
            if time.monotonic() >= until + self.timeout:
                raise NotAppliedError(f"not applied: the cluster was too slow to grant {name!r}; use a longer ttl")

    def _too_late(self, cause: Error | None = None) -> Error:
        """The error at the end of the wait. No outcome is unknown, because `release` ends any claim."""
        name, wait = self._claim.name, self._claim.wait
        if cause is None or self._was_queued:
            return RefusedError(f"locked: {name!r} was not free within {wait} s", code="refused", refusal="locked")
        return NotAppliedError(f"not applied: {name!r} was not granted within {wait} s: {cause}", code=cause.code)

    async def _await_turn(self, until: float) -> int | None:
        """Makes the claim. Returns its token, or None if the claim has ended or the wait is over."""
        claim, lease = self._claim, (self._renewals or await self._create_lease()).lease
        key = {"name": claim.name, "lease": lease}
        fields = {**key, "permits": claim.permits, "value": claim.value, "wait_ms": _left_ms(until, _WAIT_MAX)}
        started = clock()
        turn = await self._ask(fields)
        self.note_renewal(started)
        self._was_queued = turn["token"] is None
        self._patience.recovered()
        while _is_waiting(turn) and (wait_ms := _left_ms(until, self.ttl)):
            if not self._may_poll:
                await self._engine.runtime.sleep(min(_SHORT_POLL, wait_ms / 1000))
                wait_ms = 0
            # A lease read saves a round. A grant can end right after any answer, so an old one does no harm.
            poll = query(LOCKS, "claim", {**key, "read": "lease", "wait_ms": wait_ms})
            turn = await self._engine.transport.query(poll, self.timeout)
        if turn.get("state") == "offered":
            started = clock()
            turn = await self._engine.transport.call(urgent(LOCKS, "collect", key), self.timeout)
            self.note_renewal(started)
        token: int | None = turn["token"]
        return token

    @property
    def _may_poll(self) -> bool:
        """Whether a connection may stay open for this claim. The oldest ones are next in their queues."""
        claims = self._engine.claims
        most = open_files_max() // 2
        return len(claims) <= most or self in list(claims.copy())[:most]

    async def _ask(self, fields: dict[str, object]) -> Any:
        command = "enqueue" if fields["wait_ms"] else "acquire"
        return await self._engine.command(Command(LOCKS, command, fields, self.timeout))

    async def _create_lease(self) -> Renewals:
        started = clock()
        created = await self._engine.command(
            Command(LOCKS, "create_lease", {"ttl_ms": self._claim.ttl_ms}, self.timeout)
        )
        self.note_renewal(started)
        self._renewals = Renewals(self._engine, created["lease"], self)
        self._engine.claims[self] = None
        return self._renewals

    def note_renewal(self, started: float) -> None:
        self._renewed = max(self._renewed, started)
        self.renewal_due = self._renewed + self.ttl / 3
        self.timer.extend(started, self.ttl)

    def note_end(self, error: Error | None) -> None:
        if error is None:
            self._end()
        # A waiter learns of it from its own requests.
        elif self.timer.remaining:
            self._lose(error)

    async def _watch_timer(self) -> float | None:
        if left := self.timer.remaining:
            return min(left, CLOCK_CHECK)
        self._lose("its lease could not be renewed in time")
        return None

    async def _watch_grant(self, token: int) -> float | None:
        poll = query(LOCKS, "held", {"token": token, "wait_ms": self._claim.ttl_ms})
        try:
            if self._may_poll:
                # In one piece, because nobody waits for this answer.
                answer = await self._engine.transport.poll(poll, self.timeout, slice=poll.wait)
            else:
                answer = await self._engine.transport.query(replace(poll, wait=0), self.timeout)
            if not answer["held"]:
                self._lose(_GRANT_ENDED)
        except Error as error:
            # The client may be allowed to renew, although this query is forbidden.
            if error.is_lasting and error.code != "forbidden":
                self._lose(error)
            # Any other error says nothing about the grant. If the failure lasts, the timer ends.
            log.debug("cannot watch the lock %r: %s", self._claim.name, error)
        return _WATCH_DELAY if self.timer.remaining else None

    def _lose(self, cause: str | Error) -> None:
        if self._renewals and not self._is_ending:
            self.loss = str(cause)
            self.error = cause if isinstance(cause, Error) and cause.is_lasting else None
            self._end()
            self._renewals.end()
            log.warning("lock lost: %r: %s", self._claim.name, cause)

    def _end(self) -> None:
        # First, so that no other thread takes the end of the timer for a loss.
        self._is_ending = True
        self.timer.end()
        self._ended.set()
        self._engine.claims.pop(self, None)
        for task in self._tasks:
            task.cancel()


def _is_waiting(turn: dict[str, object]) -> bool:
    return turn["token"] is None and turn.get("state", "waiting") == "waiting"


def _left_ms(until: float, most: float) -> int:
    return math.ceil(max(min(until - time.monotonic(), most), 0) * 1000)


async def next_leader(engine: Engine, name: str, known: int | None, timeout: float) -> LocksHolder | None:
    """Waits until the token of an election's leader is not `known`, also through an outage."""
    poll = query(LOCKS, "leader", {"name": name, "known": known, "wait_ms": _LEADER_POLL_MS})
    patience = Patience(engine.runtime, "leader", name)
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
