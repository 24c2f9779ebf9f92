"""Sends recorded calls as one atomic batch."""

from typing import Any

from typing_extensions import Self

from .._core.pipeline import Writes
from .._core.session import check_idempotency_key
from .caller import AsyncCaller


class AsyncPipeline(Writes):
    """Records calls, and applies all or none of them. A `with` statement executes it, unless the block raises."""

    def __init__(self, caller: AsyncCaller, idempotency_key: str | None) -> None:
        super().__init__()
        self._caller = caller
        self._key = check_idempotency_key(idempotency_key)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, error: object, *_: object) -> None:
        if error is None and not self._closed:
            await self.execute()

    async def execute(self) -> list[Any]:
        """Returns the results of the calls, in their order. If one is refused, the error has its `index`."""
        self._check_open()
        self._closed = "this pipeline was already executed; create a new one"
        for pending, reply in zip(self._pending, await self._caller.atomic(self._items, self._key), strict=True):
            pending._reply = reply
        return [pending.value for pending in self._pending]
