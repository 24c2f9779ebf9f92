"""A lease of this client, and the leases of all clients, as an operator sees them."""

from dataclasses import dataclass
from typing import Any

from typing_extensions import Self

from .._bridge import AsyncBridge
from .._core.block import Block, entered, is_success, watched
from .._core.errors import Error, RefusedError
from .._core.lease import LeaseDetails
from .._core.timer import Duration, time_left
from .._engine.engine import FAREWELL
from .._engine.lease import Keeper
from .._engine.renewals import LOCKS
from ..types import LocksLease, LocksLeases
from .caller import AsyncCaller

_PAGE = 1000


@dataclass
class _Grant:
    bridge: AsyncBridge
    keeper: Keeper
    id: int
    is_revoked: bool = False


class AsyncLease:
    """A lease, which the client renews in the background, also through an outage. Its keys end with it."""

    def __init__(self, caller: AsyncCaller, ttl_ms: int) -> None:
        self._caller = caller
        self._ttl_ms = ttl_ms
        self._grant: _Grant | None = None

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self._grant.id if self._grant else 'not granted'}>"

    async def __aenter__(self) -> Self:
        return await self._grant_for(entered(self))

    @watched
    async def __aexit__(self, _: object, error: BaseException | None, __: object, **___: object) -> None:
        await self._revoke(raises=is_success(error))

    async def grant(self) -> Self:
        """Creates the lease in the cluster. After its end, this creates one with another id."""
        return await self._grant_for(None)

    async def _grant_for(self, block: Block | None) -> Self:
        if self._grant and not self.ended:
            raise RuntimeError(f"{self} is in use; call `lease` on the client for another one")
        bridge = await self._caller.bridge()
        keeper = Keeper(bridge.engine, self._ttl_ms, self._caller.timeout, block)
        try:
            self._grant = _Grant(bridge, keeper, await bridge.run(keeper.grant))
        except BaseException:
            await bridge.tidy(keeper.release, FAREWELL)
            raise
        return self

    async def revoke(self) -> None:
        """Ends the lease. If the cluster does not answer in time, this continues in the background.

        Like the end of a `with` block, it raises the refusal `lease_ended` if the lease had ended before.
        """
        await self._revoke(raises=True)

    async def _revoke(self, *, raises: bool) -> None:
        grant = self._granted()
        is_first, grant.is_revoked = not grant.is_revoked, True
        await grant.bridge.tidy(grant.keeper.release, self._caller.timeout)
        if raises and is_first and grant.keeper.was_lost:
            message = f"lease_ended: lease {grant.id} has ended early, and its keys with it; create a new lease"
            raise RefusedError(message, code="refused", refusal="lease_ended") from grant.keeper.error

    @property
    def id(self) -> int:
        """For the field `lease` of a command, and for `client.leases`."""
        return self._granted().id

    @property
    def remaining(self) -> float:
        """The seconds for which the lease lives without a renewal. In an outage, this reaches 0, and may rise again."""
        return 0.0 if self.ended else self._granted().keeper.remaining

    @property
    def ended(self) -> bool:
        """Whether the renewals have ended. A client that is cut off does not learn that its lease has expired."""
        grant = self._granted()
        return grant.keeper.has_ended or not grant.bridge.is_alive

    @property
    def error(self) -> Error | None:
        """The permanent error that has ended the renewals, such as `wrong_cluster`; otherwise None."""
        return self._granted().keeper.error

    async def wait_ended(self, timeout: Duration | None = None) -> bool:
        """Waits until the lease has ended, or for `timeout`. Returns whether it has."""
        grant = self._granted()
        if not self.ended:
            await grant.bridge.run(grant.keeper.wait_ended, time_left(timeout))
        return self.ended

    def _granted(self) -> _Grant:
        if self._grant is None:
            raise RuntimeError("the lease has not been granted; use it in a `with` statement, or call `grant`")
        return self._grant


class AsyncLeases:
    """Lists, shows and revokes leases."""

    def __init__(self, caller: AsyncCaller) -> None:
        self._caller = caller

    async def show(self, lease: int) -> LeaseDetails:
        """Returns a lease with its `locks`, `counters` and `registers`. Refused with `lease_ended` if it has ended."""
        state: LocksLease = await self._caller.query(LOCKS, "lease", {"lease": lease})
        return {
            **state,
            "locks": await self._all("lease_locks", lease, "locks"),
            "counters": await self._all("lease_counters", lease, "names"),
            "registers": await self._all("lease_registers", lease, "names"),
        }

    async def _all(self, query: str, lease: int, field: str) -> list[Any] | None:
        rows, after = [], None
        while True:
            try:
                page = await self._caller.query(LOCKS, query, {"lease": lease, "after": after, "limit": _PAGE})
            except RefusedError as error:
                if error.code == "forbidden":
                    return None
                raise
            rows += page[field]
            if (after := page["next"]) is None:
                return rows

    async def list(self, *, after: int | None = None, limit: int | None = None) -> LocksLeases:
        """Returns all `leases`, ordered by id.

        With a `limit` of up to 1,000, it returns one page. Pass its `next` as `after` for the next one.
        """
        size = _PAGE if limit is None else limit
        found: LocksLeases = await self._caller.query(LOCKS, "leases", {"after": after, "limit": size})
        while limit is None and found["next"] is not None:
            page = await self._caller.query(LOCKS, "leases", {"after": found["next"], "limit": size})
            found["leases"] += page["leases"]
            found["next"] = page["next"]
        return found

    async def revoke(self, lease: int) -> bool:
        """Ends a lease of any client, which needs `locks=admin`. Returns False if it had ended before.

        Its keys are deleted, and its locks pass on at once, although their holder may still be working.
        """
        return bool((await self._caller.call(LOCKS, "force_revoke", {"lease": lease}))["ended"])
