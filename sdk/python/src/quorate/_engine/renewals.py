"""Renews a lease in the background, and revokes it at the end."""

import math
import time
from typing import Any, Protocol

from .._core.block import Block
from .._core.errors import Error
from .._core.request import urgent
from .._core.retry import Retries
from .._core.timer import clock
from .._runtime.base import log
from .._runtime.waits import NoSlotError
from .engine import Engine

# The full name, because a user's service may be called `locks`.
LOCKS = "quorate-locks"
# The pause after a failed renewal or revocation. It is short, because the lease is running.
_RETRY_PAUSE = 0.05
# The longest sleep before a look at the clock, because a sleep does not count a suspend.
CLOCK_CHECK = 1


class Owner(Protocol):
    """What depends on a lease."""

    ttl: float
    # The time limit of a call.
    timeout: float
    # The time on `clock` for the next renewal.
    renewal_due: float
    # The `with` statement that holds it, if one does.
    block: Block | None

    def note_renewal(self, started: float) -> None:
        """Gets the time before the first attempt of a renewal that has succeeded."""

    def note_end(self, error: Error | None) -> None:
        """Gets the error that has ended the renewals, or None at the release."""


class Renewals:
    def __init__(self, engine: Engine, lease: int, owner: Owner) -> None:
        self.lease = lease
        self._engine = engine
        self._owner = owner
        self._is_ending = False
        self._is_revoked = False
        self._has_tried_revoke = False
        # Whether the revocation has found the lease ended.
        self.had_ended = False
        self._task = engine.renew(self._step, min(owner.renewal_due - clock(), CLOCK_CHECK))
        engine.releases.add(self.release)

    def end(self) -> None:
        """Revokes the lease in the background. It insists, because an outage does not count towards the TTL."""
        self._is_ending = True
        self._task.wake()

    async def release(self, timeout: float) -> None:
        """Tries to revoke the lease for up to `timeout`, and then leaves that to the background."""
        deadline = time.monotonic() + timeout
        try:
            if not self._is_ending:
                self._owner.note_end(None)
            self._is_ending = True
            while not await self._revoke(deadline - time.monotonic()) and time.monotonic() < deadline:
                await self._engine.runtime.sleep(_RETRY_PAUSE)
        finally:
            if self._is_revoked:
                self._task.cancel()
            else:
                self.end()

    async def _step(self) -> float | None:
        owner, started = self._owner, clock()
        if not self._is_ending and owner.block and not owner.block():
            owner.note_end(None)
            self._is_ending = True
        if self._is_ending:
            return None if await self._revoke(owner.timeout) else _RETRY_PAUSE
        if owner.renewal_due <= started:
            # The short limit leaves time for another server, if one hangs.
            reply = await self._send("renew_lease", min(owner.timeout, owner.ttl / 3))
            error = reply if isinstance(reply, Error) else None
            if self._is_ending or (error and error._may_pass):
                return _RETRY_PAUSE
            if error:
                owner.note_end(error)
                return math.inf
            owner.note_renewal(started)
        return min(owner.renewal_due - clock(), CLOCK_CHECK)

    async def _revoke(self, timeout: float) -> bool:
        """Returns False if another try is needed."""
        if not self._is_revoked:
            is_first, self._has_tried_revoke = not self._has_tried_revoke, True
            retries = self._engine.transport.retries(is_urgent=True)
            reply = await self._send("revoke_lease", timeout, retries)
            if isinstance(reply, Error):
                if reply._may_pass:
                    return False
            # After a retry, an earlier attempt may have ended the lease.
            elif is_first and not retries.failed:
                self.had_ended = not reply["ended"]
        self._is_revoked = True
        self._engine.releases.discard(self.release)
        return True

    async def _send(self, command: str, timeout: float, retries: Retries | None = None) -> Any:
        """Returns the reply, or the `Error`."""
        request = urgent(LOCKS, command, {"lease": self.lease})
        deadline = time.monotonic() + timeout
        try:
            return await self._engine.renewals.run(
                lambda: self._engine.transport.call(request, deadline - time.monotonic(), retries), timeout=timeout
            )
        except NoSlotError:
            return self._engine.transport.retries().late(maybe_applied=False)
        except Error as error:
            log.debug("%s failed: %d: %s", command, self.lease, error)
            return error
