"""Keeps a lease of the caller's. Unlike a lock, it outlasts an outage: only the cluster says that it has ended."""

import asyncio
import math

import anyio

from .._core.errors import Error, NotAppliedError, OutcomeUnknownError
from .._core.request import urgent
from .._core.session import Command
from .._core.timer import Timer, clock
from .engine import Engine
from .hold import LOCKS
from .tasks import log

_RETRY_PAUSE = 0.05
# With a long TTL, renewals are more frequent than needed, because they also reveal a revocation.
_RENEWAL_MAX = 5


class Keeper:
    """One lease, from its grant until its end."""

    def __init__(self, engine: Engine, ttl_ms: int, timeout: float) -> None:
        self._engine = engine
        self._ttl_ms = ttl_ms
        self._timeout = timeout
        self._timer = Timer(-math.inf, 0)
        self._ended = asyncio.Event()
        self._task: asyncio.Task[None] | None = None
        # The lasting error that has ended the renewals.
        self.error: Error | None = None

    @property
    def has_ended(self) -> bool:
        return self._ended.is_set()

    @property
    def remaining(self) -> float:
        return 0.0 if self.has_ended else self._timer.remaining

    async def grant(self) -> int:
        """Returns the id. If it fails or is cancelled, call `release`."""
        started = clock()
        try:
            reply = await self._engine.command(Command(LOCKS, "create_lease", {"ttl_ms": self._ttl_ms}, self._timeout))
        except OutcomeUnknownError as error:
            # A lease that nobody knows has no effect, and expires.
            raise NotAppliedError("not applied: no lease was granted in time; call again", code=error.code) from error
        lease: int = reply["lease"]
        self._timer = Timer(started, self._ttl_ms / 1000)
        self._engine.releases.add(self.release)
        self._task = self._engine.tasks.spawn(self._keep(lease))
        return lease

    async def release(self, timeout: float) -> None:
        """Waits up to `timeout` for the cluster. The client keeps trying after that."""
        self._ended.set()
        if self._task:
            await asyncio.wait([self._task], timeout=timeout)

    async def wait_ended(self, timeout: float | None) -> None:
        with anyio.move_on_after(timeout):
            await self._ended.wait()

    async def _keep(self, lease: int) -> None:
        ttl = self._ttl_ms / 1000
        while True:
            await self.wait_ended(min(max(self.remaining - ttl * 2 / 3, 0), _RENEWAL_MAX))
            started, is_last = clock(), self.has_ended
            request = urgent(LOCKS, "revoke_lease" if is_last else "renew_lease", {"lease": lease})
            try:
                await self._engine.transport.call(request, self._timeout if is_last else min(self._timeout, ttl / 3))
            except Error as error:
                if error._may_pass:
                    await asyncio.sleep(_RETRY_PAUSE)
                    continue
                if not self.has_ended:
                    self.error = error if error.is_lasting else None
                    log.warning("lease lost: %d: %s", lease, error)
                break
            if is_last:
                break
            self._timer = Timer(started, ttl)
        self._ended.set()
        self._engine.releases.discard(self.release)
