"""Locks and elections."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING

from typing_extensions import Self

from .._bridge import AsyncBridge
from .._core.errors import Error
from .._core.timer import millis
from .._engine.engine import FAREWELL
from .._engine.hold import LOCKS, Claim, Hold, next_leader
from ..types import LocksHolder, LocksLeader
from .caller import AsyncCaller

if TYPE_CHECKING:
    from .client import AsyncClient


@dataclass(frozen=True)
class _Grant:
    bridge: AsyncBridge
    hold: Hold
    token: int


class AsyncLock:
    """A lock, which the client renews in the background while it is held. It is not reentrant.

    A lock alone excludes nobody, because its holder can be paused until the lock has passed on. So write
    through `client`, or let the resource check `token`. Each holder needs an object of its own.
    """

    def __init__(self, caller: AsyncCaller, claim: Claim, fenced: Callable[[int], "AsyncClient"]) -> None:
        self._caller = caller
        self._claim = claim
        self._fenced = fenced
        self._grant: _Grant | None = None
        # The claim that is waiting or not yet released. `setdefault` takes this place atomically.
        self._in_use: dict[None, Hold] = {}

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self._claim.name!r}>"

    async def __aenter__(self) -> Self:
        await self.acquire()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.release()

    async def acquire(self) -> None:
        """Waits for the lock, also through an outage. Refused with `locked` when the `wait` is over."""
        bridge = self._caller.bridges.here()
        hold = Hold(bridge.engine, self._claim, self._caller.timeout)
        if self._in_use.setdefault(None, hold) is not hold:
            raise RuntimeError(f"{self} is in use; call `lock` on the client once for each holder")
        try:
            self._grant = _Grant(bridge, hold, await bridge.run(hold.acquire))
        except BaseException:
            self._in_use.clear()
            await bridge.tidy(hold.release, FAREWELL)
            raise

    async def release(self) -> None:
        """Passes the lock on. If the cluster does not answer in time, this continues in the background."""
        grant = self._granted()
        self._in_use.clear()
        await grant.bridge.tidy(grant.hold.release, self._caller.timeout)

    @property
    def token(self) -> int:
        """The fencing token. It is larger than those of all earlier grants."""
        return self._granted().token

    @property
    def client(self) -> "AsyncClient":
        """A client whose commands are applied only while the lock is held, else refused with `fenced`."""
        return self._fenced(self.token)

    @property
    def remaining(self) -> float:
        """The seconds for which the lock is held without another renewal, by the holder's own timer."""
        grant = self._granted()
        return grant.hold.timer.remaining if grant.bridge.is_alive else 0.0

    @property
    def lost(self) -> bool:
        """Whether the lock is no longer certainly held. This needs no answer from the cluster."""
        return not self.remaining

    @property
    def error(self) -> Error | None:
        """The lasting error through which the lock was lost, such as `wrong_cluster`; otherwise None."""
        return self._granted().hold.error

    async def wait_lost(self, timeout: float | None = None) -> bool:
        """Waits until the lock is lost, or for `timeout` seconds. Returns whether it is lost."""
        grant = self._granted()
        if not self.lost:
            await grant.bridge.run(grant.hold.wait_ended, timeout)
        return self.lost

    def _granted(self) -> _Grant:
        if self._grant is None:
            raise RuntimeError(f"{self} has not been acquired; use it in a `with` statement")
        return self._grant


class AsyncElection:
    """A lock whose holder, the leader, has a value that others read."""

    def __init__(self, caller: AsyncCaller, name: str, fenced: Callable[[int], "AsyncClient"]) -> None:
        self._caller = caller
        self._name = name
        self._fenced = fenced

    def campaign(self, value: str, *, ttl: float = 10) -> AsyncLock:
        """Returns the lock that makes this client the leader. Releasing it resigns."""
        return AsyncLock(self._caller, Claim(self._name, millis("ttl", ttl), None, 1, value), self._fenced)

    async def leader(self) -> LocksHolder | None:
        """Returns the leader with its `value` and `token`, if there is one."""
        answer: LocksLeader = await self._caller.query(LOCKS, "leader", {"name": self._name})
        return answer["leader"]

    async def next_leader(self, known: LocksHolder | None = None) -> LocksHolder | None:
        """Waits until the leader is not `known`, and returns the current one."""
        bridge, token = self._caller.bridges.here(), known["token"] if known else None
        return await bridge.run(next_leader, bridge.engine, self._name, token, self._caller.timeout)
