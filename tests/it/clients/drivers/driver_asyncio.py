"""Python's `AsyncClient`, as a driver for the fault cases. `quorate_harness::driver` has the protocol."""

import asyncio
import json
import sys
import time

import quorate
from driver import connect, describe


class Driver:
    def __init__(self):
        self.client, self.name = connect(quorate.AsyncClient)

    async def add(self, timeout_ms):
        return await self.client.with_timeout(timeout_ms / 1000).counter(self.name).add(1)

    async def get(self, timeout_ms):
        return await self.client.with_timeout(timeout_ms / 1000).counter(self.name).get()

    async def adds(self, count, in_flight):
        counter, turns, start = self.client.counter(self.name), iter(range(count)), time.monotonic()

        async def call():
            return [await counter.add(1) for _ in turns]

        replies = await asyncio.gather(*(call() for _ in range(in_flight)))
        return {"seconds": time.monotonic() - start, "values": [value for values in replies for value in values]}

    async def atomic(self, amount):
        adds = [{"counter": {"add": {"name": self.name, "amount": each}}} for each in (1, amount)]
        return [reply["value"] for reply in await self.client.atomic(adds)]

    async def watch(self, after):
        self.events = self.client.counter(self.name).watch(after=after)

    async def next(self):
        return (await self.events.__anext__()).data["value"]

    async def lock(self, ttl_ms):
        self.held = self.client.lock(self.name, ttl=ttl_ms / 1000)
        await self.held.acquire()
        return self.held.token

    async def fenced_add(self):
        return await self.held.client.counter(self.name).add(1)

    async def is_lost(self):
        return self.held.lost

    async def until_lost(self):
        await self.held.wait_lost()

    async def release(self):
        await self.held.release()


async def main():
    driver = Driver()
    while line := await asyncio.to_thread(sys.stdin.readline):
        request = json.loads(line)
        try:
            reply = {"ok": await getattr(driver, request.pop("op"))(**request)}
        except quorate.Error as error:
            reply = {"error": describe(error)}
        print(json.dumps(reply), flush=True)


asyncio.run(main())
