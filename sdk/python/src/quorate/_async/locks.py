"""Locks and elections."""

import asyncio
import math
import threading
from collections.abc import Callable
from contextlib import suppress
from contextvars import ContextVar
from dataclasses import dataclass, replace
from typing import Any, Generic

from typing_extensions import Self, TypeVar

from .._bridge import AsyncBridge
from .._core.block import Block, entered, is_of, is_success, watched
from .._core.errors import Error, RefusedError
from .._core.timer import Duration, either, millis, time_left
from .._engine.engine import FAREWELL
from .._engine.hold import Claim, Hold, next_leader
from .._engine.renewals import LOCKS
from ..types import LocksHolder, LocksLeader
from .caller import AsyncCaller

# The type of the client that has made a lock.
C = TypeVar("C", default=Any)


@dataclass(frozen=True, eq=False)
class _Owner:
    """A task or thread in one context. So two requests that FastAPI runs on one pooled thread are two owners."""

    runner: object


_OWNER: ContextVar[_Owner] = ContextVar("quorate.owner")


def _current() -> _Owner:
    runner: object = threading.current_thread()
    with suppress(RuntimeError):
        runner = asyncio.current_task() or runner
    if (owner := _OWNER.get(None)) is None or owner.runner is not runner:
        _OWNER.set(owner := _Owner(runner))
    return owner


@dataclass(frozen=True, eq=False)
class _Grant:
    bridge: AsyncBridge
    hold: Hold
    token: int
    owner: _Owner

    @property
    def remaining(self) -> float:
        return self.hold.timer.remaining if self.bridge.is_alive else 0.0

    @property
    def is_handed_over(self) -> bool:
        """Whether a task has acquired for another one, as that of `asyncio.wait_for` does."""
        return isinstance(self.owner.runner, asyncio.Task) and self.owner.runner.done()


class AsyncLock(Generic[C]):
    """A lock, which the client renews in the background while it is held. It is not reentrant.

    A lock alone excludes nobody, because its holder can be paused until the lock has passed on. So write
    through `client`, or let the resource check `token`. If the lock is lost, the end of its `with` block
    raises the refusal `lock_lost`, unless the block has raised an error itself.

    Threads or tasks may share the object. From its acquire until its release, each sees its own grant, even
    if that is lost. Any other caller sees the oldest unreleased grant, and can release it.
    """

    def __init__(self, caller: AsyncCaller, claim: Claim, fenced: Callable[[int], C], *, raises: bool = True) -> None:
        self._caller = caller
        self._claim = claim
        self._fenced = fenced
        self._raises = raises
        # The latest grant, which stays readable after its release.
        self._grant: _Grant | None = None
        # Oldest first. Each change is one atomic step, because a fork could copy a mutex while it is locked.
        self._unreleased: list[_Grant] = []

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self._claim.name!r}>"

    async def __aenter__(self) -> Self:
        await self._acquire(self._claim.wait, raises=True, block=entered(self))
        return self

    @watched
    async def __aexit__(self, _: object, error: BaseException | None, __: object, *, statement: object = None) -> None:
        # A generator may leave its statement in another thread or task than that which entered it.
        entered_with = (grant for grant in self._open() if is_of(grant.hold.block, statement))
        await self._release(next(entered_with, None) or self._granted(), raises=is_success(error))

    async def acquire(
        self, blocking: bool | None = None, timeout: Duration | None = None, *, blocking_timeout: Duration | None = None
    ) -> bool:
        """Waits for the lock, also through an outage. Returns whether the caller got it in time.

        Without arguments, it raises the refusal `locked` when the `wait` of `client.lock` is over. Without any
        limit, it raises `NotAppliedError` if no server has ever answered the client within 60 s.

        Args:
            blocking: With False, it only tries.
            timeout: The longest time to wait, or -1 for no limit. By default, the lock's own limit.
            blocking_timeout: redis-py's name for `timeout`.
        """
        is_endless = timeout == -1
        wait = either(timeout=None if is_endless else timeout, blocking_timeout=blocking_timeout)
        if blocking is not None and not blocking:
            return await self._acquire(0, raises=False)
        if wait is not None or is_endless:
            return await self._acquire(math.inf if wait is None else wait, raises=False)
        if blocking:
            return await self._acquire(self._claim.wait or None, raises=False)
        return await self._acquire(self._claim.wait, raises=self._raises)

    async def _acquire(self, wait: float | None, *, raises: bool, block: Block | None = None) -> bool:
        bridge = await self._caller.bridge()
        for grant in self._own():
            # An exception has cut its release short.
            if grant.hold.block and not grant.hold.block():
                await self._release(grant, raises=False)
        if (raises or wait in (None, math.inf)) and (own := self._own()) and len(own) >= self._claim.permits:
            raise RuntimeError(f"{self} is in use by this thread or task, and is not reentrant; release it first")
        hold = Hold(bridge.engine, replace(self._claim, wait=wait), self._caller.timeout, block)
        try:
            self._grant = grant = _Grant(bridge, hold, await bridge.run(hold.acquire), _current())
            self._unreleased.append(grant)
        except BaseException as error:
            await bridge.tidy(hold.release, FAREWELL)
            if not raises and isinstance(error, Error) and error.refusal == "locked":
                return False
            raise
        return True

    async def release(self) -> None:
        """Passes the lock on. If the cluster does not answer in time, this continues in the background.

        Raises the refusal `lock_lost` if the lock was lost before.
        """
        await self._release(self._granted(), raises=True)

    async def _release(self, grant: _Grant, *, raises: bool) -> None:
        is_first = grant in self._unreleased
        with suppress(ValueError):
            self._unreleased.remove(grant)
        await grant.bridge.tidy(grant.hold.finish, grant.token, self._caller.timeout)
        if raises and is_first and grant.hold.loss:
            cause = f"{self._claim.name!r} was lost ({grant.hold.loss}), so another holder may have run meanwhile"
            message = f"lock_lost: {cause}; check the work that it protected"
            raise RefusedError(message, code="refused", refusal="lock_lost") from grant.hold.error

    async def locked(self) -> bool:
        """Asks the cluster whether anybody holds the lock, or all permits of a semaphore."""
        state = await self._caller.query(LOCKS, "show", {"name": self._claim.name})
        return bool(state["held"] >= max(state["permits"], 1))

    async def owned(self) -> bool:
        """Whether this thread or task holds the lock, by the holder's own timer."""
        return any(grant.remaining for grant in self._own() or self._handed_over())

    @property
    def token(self) -> int:
        """The fencing token. It is larger than those of all earlier grants."""
        return self._granted().token

    @property
    def client(self) -> C:
        """A client whose commands are applied only while the lock is held, else refused with `fenced`."""
        return self._fenced(self.token)

    @property
    def remaining(self) -> float:
        """The seconds for which the lock is held without another renewal, by the holder's own timer."""
        return self._granted().remaining

    @property
    def lost(self) -> bool:
        """Whether the lock is no longer certainly held. This needs no answer from the cluster."""
        return not self.remaining

    @property
    def error(self) -> Error | None:
        """The permanent error through which the lock was lost, such as `wrong_cluster`; otherwise None."""
        return self._granted().hold.error

    async def wait_lost(self, timeout: Duration | None = None) -> bool:
        """Waits until the lock is lost, or for `timeout` seconds. Returns whether it is lost."""
        grant = self._granted()
        if grant.remaining:
            await grant.bridge.run(grant.hold.wait_ended, time_left(timeout))
        return not grant.remaining

    def _open(self) -> list[_Grant]:
        """The unreleased grants, without those of a parent process."""
        return [grant for grant in self._unreleased.copy() if grant.bridge.is_alive]

    def _own(self) -> list[_Grant]:
        current = _current()
        return [grant for grant in self._open() if grant.owner is current]

    def _handed_over(self) -> list[_Grant]:
        return [grant for grant in self._open() if grant.is_handed_over]

    def _granted(self) -> _Grant:
        if self._grant is None:
            raise RuntimeError(f"{self} has not been acquired; use it in a `with` statement")
        return (self._own()[-1:] or self._open() or [self._grant])[0]


class AsyncElection(Generic[C]):
    """A lock whose holder, the leader, has a value that others read."""

    def __init__(self, caller: AsyncCaller, name: str, fenced: Callable[[int], C]) -> None:
        self._caller = caller
        self._name = name
        self._fenced = fenced

    def campaign(self, value: str, *, ttl: Duration = 10) -> AsyncLock[C]:
        """Returns the lock that makes this client the leader. Releasing it resigns."""
        return AsyncLock(self._caller, Claim(self._name, millis("ttl", ttl), math.inf, 1, value), self._fenced)

    async def leader(self) -> LocksHolder | None:
        """Returns the leader with its `value` and `token`, if there is one."""
        answer: LocksLeader = await self._caller.query(LOCKS, "leader", {"name": self._name})
        return answer["leader"]

    async def next_leader(self, known: LocksHolder | None = None) -> LocksHolder | None:
        """Waits until the leader is not `known`, and returns the current one."""
        bridge, token = self._caller.bridges.here(), known["token"] if known else None
        return await bridge.run(next_leader, bridge.engine, self._name, token, self._caller.timeout)
