"""Python's `AsyncClient`, as a driver for the fault cases. `quorate_harness::driver` has the protocol."""

import asyncio
import contextlib
import json
import random
import sys
import time

import quorate
from driver import LONG, WAITS, connect, describe, entry_json, result_of

TASKS = set()


def spawn(function, *arguments):
    task = asyncio.create_task(function(*arguments))
    TASKS.add(task)
    task.add_done_callback(TASKS.discard)


async def cancel(after_ms, function, *arguments):
    with contextlib.suppress(asyncio.TimeoutError):
        await asyncio.wait_for(function(*arguments), after_ms / 1000)


class Driver:
    def __init__(self):
        self.client, self.name = connect(quorate.AsyncClient)
        self.calls, self.may_finish, self.ended, self.closed = 0, asyncio.Event(), [], []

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

    async def nested_add(self) -> int:
        async with self.held.client.lock(f"{self.name}-inner", ttl=LONG) as inner:
            return await inner.client.counter(self.name).add(1)

    async def block(self, held: str, lose: bool) -> None:
        if held == "lease":
            async with self.client.lease(LONG) as lease:
                if lose:
                    await self.client.leases.revoke(lease.id)
            return
        async with self.client.lock(self.name) if held == "lock" else self.client.election(self.name).campaign("me"):
            if lose:
                await self.client.call("locks", "force_release", {"name": self.name})

    async def add_with_fence(self, token):
        return await self.client.fenced(str(token)).counter(self.name).add(1)

    async def lease(self, ttl_ms):
        self.leased = self.client.lease(ttl=ttl_ms / 1000)
        await self.leased.grant()
        await self.client.counter(f"{self.name}-leased").set(1, lease=self.leased)
        return self.leased.id

    async def revoke(self):
        await self.leased.revoke()

    async def list(self):
        return [row async for row in self.client.counters("many/")]

    async def get_many(self, count):
        return await self.client.get_counters([f"many/{n}" for n in range(count)])

    async def keys(self):
        return {"kinds": await self.kinds(), "revisions": await self.revisions()}

    async def revisions(self):
        kv, key = self.client.kv, f"{self.name}-revised"
        results = {"absent": entry_json(await kv.entry(key))}
        first = await kv.put(key, "a", if_revision=0, ttl=LONG)
        read = await kv.entry(key)
        second = await kv.put(key, read.value + "b", if_revision=read.mod_revision, keep_ttl=True)
        results.update(first=first, read=entry_json(read), second=second)
        results["stale_set"] = await kv.set(key, "x", if_revision=first)
        try:
            await kv.put(key, "x", if_revision=first)
        except quorate.RefusedError as error:
            results["conflict"] = error.current
        results["kept"] = entry_json(await kv.entry(key))
        results["listed"] = [row.mod_revision async for row in kv.rows(key)]
        conditions = [{"if_revision": first}, {"if_value": "a"}, {"if_revision": second}]
        results["deletes"] = [await kv.delete(key, **condition) for condition in conditions]
        results["deleted"] = entry_json(await kv.entry(key))
        return results

    async def kinds(self):
        kv, a, b = self.client.kv, f"{self.name}/a", f"{self.name}/b"
        results = [await kv.get(a), await kv.set(a, 100, if_absent=True), await kv.set(a, "x", if_absent=True)]
        results += [await kv.set(a, "x", if_value="99"), await kv.set(a, "off", if_value="100", ttl=LONG), await kv.get(a)]
        async with self.client.pipeline() as both:
            pending = [both.kv.set(b, b"7"), both.kv.get(b), both.kv.delete(f"{self.name}/c")]
        results += [each.value for each in pending]
        results += [[row async for row in kv.list(f"{self.name}/")], await kv.delete(a), await kv.delete(a)]
        return results

    async def fenced_set(self):
        return await self.held.client.kv.set(self.name, "x")

    async def follow(self):
        self.changes = self.client.kv.follow("config/")

    async def next_changes(self):
        return await self.changes.__anext__()

    async def follow_within(self, max_silence_ms):
        self.changes = self.client.kv.follow("config/", max_silence=max_silence_ms / 1000)

    async def follow_age(self):
        return self.changes.age * 1000

    async def mirror(self, max_silence_ms):
        self.keys_mirror = await self.client.kv.mirror("config/", max_silence=max_silence_ms / 1000)

    async def mirrored(self):
        return dict(self.keys_mirror.items())

    async def wait_for_key(self, after, timeout_ms):
        entry = await self.client.kv.wait("config/flag", after=after, timeout=timeout_ms / 1000)
        return "deleted" if isinstance(entry, quorate.Deleted) else entry_json(entry)

    async def sum(self):
        values = [int(value) async for _, value in self.client.kv.list("config/")]
        return sum(values)

    async def delete_prefix(self):
        return await self.client.kv.delete_prefix(f"{self.name}/")

    async def submit_special(self):
        queue = self.client.queue(self.name)
        await queue.limit(1000, per_key=True)
        await queue.schedule(self.name, "slot", cron="0 3 1 1 *")
        return [await queue.submit("fail", at_most_once=True), await queue.run_schedule(self.name)]

    async def dead(self):
        return [row["id"] for row in await self.client.queue(self.name).dead()]

    async def poll_held(self, token, wait_ms):
        answer = await self.client.long_poll("locks", "held", {"token": token}, wait=wait_ms / 1000)
        return answer["held"]

    async def is_writable(self):
        health = await self.client.health()
        return health["writable"]

    async def take(self):
        await self.client.limit(self.name, rate=100, per=60).take(wait=60)

    async def handle(self, job):
        self.calls += 1
        if job.payload == "hold":
            await self.may_finish.wait()
        return result_of(job, self.name)

    async def work(self, lease_ms):
        spawn(self.client.queue(self.name).worker(self.handle, lease=lease_ms / 1000).run)

    async def pool(self, concurrency, job_timeout_ms):
        options = {"lease": LONG, "concurrency": concurrency, "job_timeout": job_timeout_ms / 1000}
        spawn(self.client.queue(self.name).worker(self.handle, **options).run)

    async def work_briefly(self, stop_after_ms: int) -> None:
        async def handle(_: quorate.Job) -> None:
            asyncio.get_running_loop().call_later(stop_after_ms / 1000, worker.stop)

        worker = self.client.queue(self.name).worker(handle, lease=LONG, concurrency=4)
        await worker.run()

    async def checkout(self, amount):
        async with self.client.pipeline(idempotency_key=self.name) as order:
            sold = order.counter(self.name).add(amount, max=10)
            job = order.queue(self.name).enqueue({"amount": amount}, unique="order")
        return [sold.value, job.value.id, job.value.created]

    async def schedule(self):
        await self.client.queue(self.name).schedule(self.name, "count", every=1)
        return [row["name"] for row in await self.client.queue(self.name).schedules()]

    async def finish(self):
        self.may_finish.set()
        return self.calls

    async def wait_for_job(self, job):
        ended = await self.client.queue(self.name).wait(job)
        return [ended["state"], ended["attempts"], ended.get("result")]

    async def begin_waits(self, job):
        async def run(kind):
            client, name = connect(quorate.AsyncClient)
            await wait(kind, client, f"{name}-awaited", job)
            self.ended.append(kind)

        for kind in WAITS:
            spawn(run, kind)

    async def ended_waits(self):
        return self.ended

    async def use_and_close(self):
        client, name = connect(quorate.AsyncClient)
        await client.counter(name).add(1)
        events, lock = client.counter(name).watch(after=0), client.lock(name, ttl=LONG)
        await events.__anext__()
        await lock.acquire()
        await client.close()
        self.closed.append((client, events, lock))

    async def cancel_reads(self, count):
        await asyncio.gather(*(cancel(random.uniform(0, 100), self.client.counter(self.name).get) for _ in range(count)))

    async def cancel_waits(self, after_ms):
        for kind in ("lock", "leader", "watch"):
            await cancel(after_ms, wait, kind, self.client, self.name)


async def wait(kind, client, name, job=None):
    if kind == "watch":
        async with client.counter(name).watch(after=0) as events:
            await events.__anext__()
    elif kind == "lock":
        await client.lock(name, ttl=LONG).acquire()
    elif kind == "leader":
        await client.election(f"{name}-leader").next_leader()
    elif kind == "poll":
        answer = {}
        while not answer.get("leader"):
            answer = await client.long_poll("locks", "leader", {"name": f"{name}-leader"}, wait=60)
    elif kind == "job":
        await client.queue("unserved").wait(job)
    else:

        async def handle(_):
            worker.stop()

        worker = client.queue(name).worker(handle, lease=LONG)
        await worker.run()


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
