"""Times features through a Python client: driver.py quorate|blocking|etcd|redis ADDRESS

scripts/compare/features.py describes the requests on stdin. The blocking client gets only one call at a time.
"""

from __future__ import annotations

import asyncio
import inspect
import itertools
import json
import os
import sys
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack
from typing import Any, NamedTuple, cast

import aetcd
import quorate
import redis.asyncio

SMALL = 100
KEYS = 10_000
WARM_UP = 0.3
# Gets the number of its caller, and its own number.
Operation = Callable[[int, int], Awaitable[object]]


class Request(NamedTuple):
    op: str
    name: str
    size: int
    in_flight: int
    secs: float


async def done(result: Any) -> Any:
    """The result of a call of either of our clients."""
    return await result if inspect.isawaitable(result) else result


class Quorate:
    def __init__(self, client: quorate.AsyncClient | quorate.Client) -> None:
        self.client: Any = client
        self.kv: Any = client.kv

    async def get(self, key: str) -> Any:
        return await done(self.kv.get(key))

    async def set(self, key: str, value: str | bytes) -> None:
        await done(self.kv.set(key, value))

    async def swap(self, key: str, value: str | bytes) -> Any:
        return await done(self.kv.set(key, value, if_value=value))

    async def get_many(self, keys: list[str]) -> Any:
        return await done(self.kv.get_many(keys))

    async def count(self, prefix: str) -> int:
        rows = self.kv.list(prefix)
        return len([row async for row in rows] if isinstance(rows, AsyncIterator) else list(rows))

    async def transaction(self, keys: list[str], value: str) -> None:
        pipeline = self.client.pipeline()
        for key in keys:
            pipeline.kv.set(key, value)
        await done(pipeline.execute())

    async def lock(self, name: str) -> None:
        lock = self.client.lock(name)
        await done(lock.acquire())
        await done(lock.release())

    async def follow(self, key: str, cleanups: AsyncExitStack) -> AsyncIterator[object]:
        changes = self.kv.follow(key)
        cleanups.push_async_callback(changes.aclose)
        await changes.__anext__()
        return cast("AsyncIterator[object]", changes)

    async def submit(self, queue: str, payload: str) -> None:
        await done(self.client.queue(queue).submit(payload))


def encoded(value: str | bytes) -> bytes:
    return value.encode() if isinstance(value, str) else value


class Etcd:
    def __init__(self, address: str) -> None:
        host, port = address.removeprefix("http://").split(":")
        self.client = aetcd.Client(host, int(port))

    async def get(self, key: str) -> Any:
        return (await self.client.get(key.encode())).value

    async def set(self, key: str, value: str | bytes) -> None:
        await self.client.put(key.encode(), encoded(value))

    async def swap(self, key: str, value: str | bytes) -> Any:
        return await self.client.replace(key.encode(), encoded(value), encoded(value))

    async def count(self, prefix: str) -> int:
        return len([(row.key, row.value) for row in await self.client.get_prefix(prefix.encode())])

    async def transaction(self, keys: list[str], value: str) -> None:
        puts = [self.client.transactions.put(key.encode(), value.encode()) for key in keys]
        await self.client.transaction([], puts, [])

    async def lock(self, name: str) -> None:
        async with self.client.lock(name.encode()):
            pass

    async def follow(self, key: str, cleanups: AsyncExitStack) -> Any:
        watch = await self.client.watch_prefix(key.encode())
        cleanups.push_async_callback(watch.cancel)
        return watch.__aiter__()


class Redis:
    def __init__(self, address: str) -> None:
        client = redis.asyncio.Redis.from_url(f"redis://{address}", decode_responses=True)
        self.get = client.get
        self.get_many = client.mget


def small_key(number: int) -> str:
    return f"small/{number % KEYS:05}"


async def checked(call: Awaitable[Any], holds: Callable[[Any], bool]) -> None:
    if not holds(await call):
        raise RuntimeError("a call has a wrong result")


async def prepare(store: Any, request: Request, cleanups: AsyncExitStack) -> Operation:
    op, name, size, _, _ = request
    is_large = size > SMALL
    value = os.urandom(size) if is_large else "v" * size
    if op == "swap":
        await store.set(name, value)
    if op == "follow":
        changes = await store.follow(name, cleanups)
    count = size if op in ("get_many", "transaction") else 0
    keys = [small_key(number) if op == "get_many" else f"{name}/{number}" for number in range(count)]
    prefix = small_key(0)[: 1 - len(str(size))]
    operations: dict[str, Operation] = {
        "get": lambda _, n: checked(store.get("large" if is_large else small_key(n)), lambda got: len(got) == size),
        "set": lambda caller, _: store.set(f"{name}/{caller}", value),
        "swap": lambda *_: checked(store.swap(name, value), bool),
        "get_many": lambda *_: checked(store.get_many(keys), lambda values: len(values[-1]) == SMALL),
        "list": lambda *_: checked(store.count(prefix), lambda rows: rows == size),
        "transaction": lambda *_: store.transaction(keys, "v" * SMALL),
        "lock": lambda caller, _: store.lock(f"{name}/{caller}"),
        "follow": lambda _, n: asyncio.gather(changes.__anext__(), store.set(name, str(n).ljust(size, "v"))),
        "submit": lambda *_: store.submit(name, "v" * size),
    }
    return operations[op]


async def repeat(store: Any, request: Request) -> float:
    """Repeats an operation, and returns the microseconds for one."""
    numbers = itertools.count()

    async def call(caller: int, end: float) -> int:
        calls = 0
        while not calls or time.perf_counter() < end:
            await operation(caller, next(numbers))
            calls += 1
        return calls

    async def run(secs: float) -> float:
        begun = time.perf_counter()
        calls = await asyncio.gather(*(call(caller, begun + secs) for caller in range(request.in_flight)))
        return (time.perf_counter() - begun) * 1e6 / sum(calls)

    async with AsyncExitStack() as cleanups:
        operation = await prepare(store, request, cleanups)
        await run(request.secs * WARM_UP)
        return await run(request.secs)


async def work(store: Quorate, request: Request) -> float:
    """Fills a queue, and returns the microseconds from the start of one job to that of the next."""
    for first in range(0, request.size, 500):
        await asyncio.gather(*(store.submit(request.name, "v") for _ in range(min(500, request.size - first))))
    starts = []

    async def handle(_: quorate.Job) -> None:
        starts.append(time.perf_counter())

    await store.client.queue(request.name).worker(handle, concurrency=request.in_flight, until_empty=True).run()
    return (starts[-1] - starts[0]) * 1e6 / (request.size - 1)


async def main(system: str, address: str) -> None:
    stores: dict[str, Callable[[], Any]] = {
        "quorate": lambda: Quorate(quorate.AsyncClient(address)),
        "blocking": lambda: Quorate(quorate.Client(address)),
        "etcd": lambda: Etcd(address),
        "redis": lambda: Redis(address),
    }
    store = stores[system]()
    while line := await asyncio.to_thread(sys.stdin.readline):
        request = Request(**json.loads(line))
        print(await (work if request.op == "work" else repeat)(store, request), flush=True)


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
