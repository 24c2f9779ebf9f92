"""Measures the client beside redis-py, on the same server. Needs `quorate` in PATH or QUORATE_BIN."""

import asyncio
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial

import redis.asyncio
from measure import HOST, Load, arguments, compare, repeated, server

import quorate

CALLERS = 64


def shares(calls: int, callers: int) -> list[int]:
    return [(calls + caller) // callers for caller in range(callers)]


def main() -> None:
    def threads(call: Callable[[], object]) -> Load:
        return lambda calls: list(pool.map(repeated(call), shares(calls, CALLERS)))

    def tasks(call: Callable[[], Awaitable[object]], callers: int = 1) -> Load:
        async def caller(calls: int) -> None:
            for _ in range(calls):
                await call()

        async def load(calls: int) -> None:
            await asyncio.gather(*map(caller, shares(calls, callers)))

        return lambda calls: loop.run_until_complete(load(calls))

    options = arguments(__doc__)
    with (
        server() as (port, redis_port),
        closing(asyncio.new_event_loop()) as loop,
        ThreadPoolExecutor(CALLERS) as pool,
        quorate.Client(f"http://{HOST}:{port}", timeout=60) as client,
        redis.Redis(HOST, redis_port, socket_timeout=60) as other,
    ):
        async_client = quorate.AsyncClient(f"http://{HOST}:{port}", timeout=60)
        async_other = redis.asyncio.Redis(host=HOST, port=redis_port, socket_timeout=60)
        counter, async_counter = client.counter("hits"), async_client.counter("hits")
        incr, async_incr = partial(other.incr, "hits"), partial(async_other.incr, "hits")
        for title, theirs, ours, factor in [
            ("one add at a time", repeated(incr), repeated(counter.add), 1),
            ("one read at a time", repeated(partial(other.get, "hits")), repeated(counter.get), 1),
            ("one add at a time, asyncio", tasks(async_incr), tasks(async_counter.add), 1),
            ("one read at a time, asyncio", tasks(partial(async_other.get, "hits")), tasks(async_counter.get), 1),
            (f"adds of {CALLERS} threads", threads(incr), threads(counter.add), 10),
            (f"adds of {CALLERS} tasks", tasks(async_incr, CALLERS), tasks(async_counter.add, CALLERS), 10),
        ]:
            compare(title, {"redis-py": theirs, "quorate": ours}, options.rounds, options.calls * factor)
        loop.run_until_complete(async_client.close())
        loop.run_until_complete(async_other.aclose())


if __name__ == "__main__":
    main()
