"""Keeps a lease of the caller's. Unlike a lock, it outlasts an outage: only the cluster says that it has ended."""

import math
from contextlib import suppress

from .._core.block import Block
from .._core.errors import Error, NotAppliedError, OutcomeUnknownError, closed
from .._core.session import Command
from .._core.timer import Timer, clock
from .._runtime.base import Stopped, log
from .._runtime.waits import Flag
from .engine import Engine
from .renewals import LOCKS, Renewals

# With a long TTL, renewals are more frequent than needed, because they also reveal a revocation.
_RENEWAL_MAX = 5


class Keeper:
    """One lease, from its grant until its end."""

    def __init__(self, engine: Engine, ttl_ms: int, timeout: float, block: Block | None) -> None:
        self.block = block
        self._engine = engine
        self._ttl_ms = ttl_ms
        self.ttl = ttl_ms / 1000
        self.timeout = timeout
        self.renewal_due = -math.inf
        self._timer = Timer(-math.inf, 0)
        self._ended = Flag(engine.runtime)
        self._renewals: Renewals | None = None
        # The permanent error that has ended the renewals.
        self.error: Error | None = None
        self._is_lost = False

    @property
    def has_ended(self) -> bool:
        return self._ended.is_set

    @property
    def was_lost(self) -> bool:
        """Whether the lease is known to have ended before its release."""
        return self._is_lost or (self._renewals is not None and self._renewals.had_ended)

    @property
    def remaining(self) -> float:
        return 0.0 if self.has_ended else self._timer.remaining

    async def grant(self) -> int:
        """Returns the id. If it fails or is cancelled, call `release`."""
        started = clock()
        try:
            reply = await self._engine.command(Command(LOCKS, "create_lease", {"ttl_ms": self._ttl_ms}, self.timeout))
        except OutcomeUnknownError as error:
            # A lease that nobody knows has no effect, and expires.
            raise NotAppliedError("not applied: no lease was granted in time; call again", code=error.code) from error
        self.note_renewal(started)
        self._renewals = Renewals(self._engine, reply["lease"], self)
        if self._engine.is_closing:
            raise closed()
        return self._renewals.lease

    async def release(self, timeout: float) -> None:
        """Waits up to `timeout` for the cluster. The client keeps trying after that."""
        if self._renewals:
            await self._renewals.release(timeout)

    async def wait_ended(self, timeout: float | None) -> None:
        with suppress(Stopped):
            await self._ended.wait(math.inf if timeout is None else timeout)

    def note_renewal(self, started: float) -> None:
        self._timer = Timer(started, self.ttl)
        self.renewal_due = started + min(self.ttl / 3, _RENEWAL_MAX)

    def note_end(self, error: Error | None) -> None:
        if error and self._renewals:
            self._is_lost = True
            self.error = error if error.is_lasting else None
            log.warning("lease lost: %d: %s", self._renewals.lease, error)
            self._renewals.end()
        self._ended.set()
