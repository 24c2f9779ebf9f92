"""What a client shares with the handles that it returns."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from .._bridge import AsyncBridge, Bridges
from .._core import request
from .._core.session import Command, Fences


@dataclass(frozen=True)
class AsyncCaller:
    """Makes calls with one time limit and the same fences."""

    bridges: Bridges[AsyncBridge]
    timeout: float
    fences: Fences = ()

    async def call(self, service: str, name: str, fields: Mapping[str, object]) -> Any:
        return await self.bridges.here().command(Command(service, name, fields, self.timeout, self.fences))

    async def query(self, service: str, name: str, params: Mapping[str, object]) -> Any:
        return await self.get(request.query(service, name, params))

    async def get(self, query: request.Request) -> Any:
        bridge = self.bridges.here()
        return await bridge.run(bridge.engine.transport.query, query, self.timeout)
