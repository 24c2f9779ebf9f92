"""What a client shares with the handles that it returns."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from .._bridge import AsyncBridge, Bridges
from .._core import request
from .._core.session import AtomicBatch, Command, Fences


@dataclass(frozen=True)
class AsyncCaller:
    """Makes calls with one time limit and the same fences."""

    bridges: Bridges[AsyncBridge]
    timeout: float
    fences: Fences = ()
    # The default timeout begins after the first DNS lookup, because one dead name server would use it up.
    is_timeout_default: bool = False

    async def bridge(self) -> AsyncBridge:
        """Returns the bridge for a call whose timeout is about to begin."""
        bridge = self.bridges.here()
        await self.resolve(bridge)
        return bridge

    async def resolve(self, bridge: AsyncBridge) -> None:
        if self.is_timeout_default and not self.bridges.cluster.has_resolved:
            await bridge.run(self.bridges.cluster.resolve, bridge.engine.runtime)

    async def call(self, service: str, name: str, fields: Mapping[str, object]) -> Any:
        bridge = await self.bridge()
        return await bridge.command(Command(service, name, fields, self.timeout, self.fences))

    async def atomic(self, items: Sequence[bytes], idempotency_key: str | None) -> list[Any]:
        if not items:
            return []
        bridge = await self.bridge()
        replies: list[Any] = await bridge.command(AtomicBatch(items, self.timeout, self.fences, idempotency_key))
        return replies

    async def query(self, service: str, name: str, params: Mapping[str, object]) -> Any:
        return await self.get(request.query(service, name, params))

    async def get(self, query: request.Request) -> Any:
        bridge = await self.bridge()
        return await bridge.run(bridge.engine.transport.query, query, self.timeout)
