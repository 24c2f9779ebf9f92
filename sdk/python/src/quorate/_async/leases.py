"""The leases of all clients, as an operator sees them."""

from typing import Any

from .._core.errors import RefusedError
from .._core.lease import LeaseDetails
from .._engine.hold import LOCKS
from ..types import LocksLease, LocksLeases
from .caller import AsyncCaller

_PAGE = 1000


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

    async def list(self, *, after: int | None = None, limit: int = 100) -> LocksLeases:
        """Returns a page of up to 1,000 `leases`, ordered by id. Pass its `next` as `after` for the next one."""
        page: LocksLeases = await self._caller.query(LOCKS, "leases", {"after": after, "limit": limit})
        return page

    async def revoke(self, lease: int) -> bool:
        """Ends a lease of any client, which needs `locks=admin`. Returns False if it had ended before.

        Its keys are deleted, and its locks pass on at once, although their holder may still be working.
        """
        return bool((await self._caller.call(LOCKS, "force_revoke", {"lease": lease}))["ended"])
