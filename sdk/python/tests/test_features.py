"""Leases, reads of many keys, the end of a job, long polls and health."""

import asyncio

import pytest

import quorate
from quorate._engine import outcome
from support import PATIENCE, patient, problem, refusal, until


def test_keys_end_with_their_lease(quorate_cluster, client, name):
    with quorate_cluster.client() as owner:
        with owner.lease(3600) as lease:
            owner.register(name).set_json([1], lease=lease)
            assert client.leases.show(lease.id)["registers"] == [name]
            assert lease.remaining > 3000 and not lease.wait_ended(0)
            with pytest.raises(RuntimeError):
                lease.grant()
        assert (lease.ended, lease.remaining, client.register(name).get()) == (True, 0, None)
        assert owner.counter(name).add(lease=lease.grant().id) == 1
    assert lease.ended
    until(lambda: client.counter(name).get() == 0)


def test_a_lease_outlasts_an_outage_and_notices_its_end(proxy):
    def renewals(answer):
        proxy.intercept = lambda request: answer if "renew_lease" in request.path else None

    renewals(problem(503, "no_primary"))
    with patient(quorate.Client, proxy) as client, refusal("lease_ended"), client.lease(1) as lease:
        until(lambda: lease.remaining == 0)
        assert not lease.ended
        renewals((200, {"ttl_ms": 1000, "revision": 1}))
        until(lambda: lease.remaining)
        renewals(problem(403, "forbidden"))
        assert lease.wait_ended(PATIENCE) and lease.error.code == "forbidden"


def test_a_listing_reads_all_pages(quorate_cluster, client, name, monkeypatch):
    async def counters():
        async with quorate_cluster.async_client() as other:
            return [row async for row in other.counters(name, after=f"{name}/b/count")]

    monkeypatch.setattr("quorate._sync.bulk.PAGE", 2)
    for key, value in [("a", {"base64": "/w=="}), ("b", ""), ("c", "é")]:
        client.call("keys", "set", {"register": f"{name}/{key}", "value": value})
        client.counter(f"{name}/{key}/count").set(7)
    assert list(client.registers(name)) == [(f"{name}/a", b"\xff"), (f"{name}/b", ""), (f"{name}/c", "é")]
    assert asyncio.run(counters()) == [(f"{name}/c/count", 7)]


def test_many_keys_may_exceed_a_transaction(client, name):
    names, large = [f"{name}/{n}" for n in range(257)], "x" * 40_000
    client.counter(names[200]).set(5)
    assert client.fenced(2**40).get_counters(iter(names)) == [0] * 200 + [5] + [0] * 56
    client.register(names[1]).set(large)
    client.call("keys", "set", {"register": names[2], "value": {"base64": "/w=="}})
    assert client.get_registers(names[:4]) == [None, large, b"\xff", None]
    assert client.get_counters([]) == []
    with pytest.raises(TypeError):
        client.get_counters(name)


def test_a_read_or_a_grant_has_no_unknown_outcome(proxy):
    with patient(quorate.Client, proxy) as client:
        client.get_counters(["a", "b"])
        proxy.on_batch = lambda items, forward: problem(504, "timeout", outcome="unknown")
        hasty = client.with_timeout(0.2)
        for call in (lambda: hasty.get_counters(["a", "b"]), hasty.lease().grant):
            with pytest.raises(quorate.NotAppliedError):
                call()


def test_a_wait_returns_when_its_job_has_ended(client, name, pool, caplog):
    def handle(job):
        if job.payload == "bad":
            raise quorate.FinalError("no such address")
        return "ok"

    queue = client.queue(name)
    numbers = [queue.submit(payload, attempts=5) for payload in ("good", "bad", "needless")]
    waits = [pool.submit(queue.wait, number) for number in numbers]
    for timeout in (0, 0.1):
        with pytest.raises(TimeoutError):
            queue.wait(numbers[0], timeout)
    queue.cancel(numbers[2])
    queue.worker(handle, lease=60, until_empty=True).run()
    jobs = [wait.result(PATIENCE) for wait in waits]
    assert [(job["state"], job["attempts"]) for job in jobs] == [("done", 1), ("dead", 1), ("cancelled", 0)]
    assert [record.exc_info[0] for record in caplog.records if record.exc_info] == [quorate.FinalError]
    with pytest.raises(quorate.JobFailedError, match="no such address"):
        queue.wait_json(numbers[1], 0)
    with pytest.raises(quorate.RefusedError) as raised:
        queue.wait(2**40)
    assert raised.value.refusal == "unknown_job"


@pytest.mark.parametrize("answer", [problem(410, "compacted"), problem(503, "no_primary")])
def test_a_wait_reads_its_job_again_if_the_watch_fails(proxy, client, name, pool, answer):
    number = client.queue(name).submit("")
    proxy.intercept = lambda request: answer if request.path.startswith("/v1/watch") else None
    with quorate.Client(proxy.url, timeout=0.5) as other:
        wait = pool.submit(other.queue(name).wait, number)
        until(lambda: any(path.startswith("/v1/watch") for _, path in proxy.requests))
        client.queue(name).cancel(number)
        assert wait.result(PATIENCE)["state"] == "cancelled"


def test_waits_share_a_watch_that_outlives_the_first(quorate_cluster, name, monkeypatch):
    def waits_per_watch():
        return [len(watch._waits) for watch in outcome._WATCHES.copy().values() if watch.key[1] == name]

    async def main():
        async with quorate_cluster.async_client() as client:
            queue = client.queue(name)
            numbers = await asyncio.gather(*map(queue.submit, range(10)))
            first, *others = (asyncio.create_task(queue.wait_json(number, PATIENCE)) for number in numbers)
            await asyncio.to_thread(until, lambda: waits_per_watch() == [10])
            first.cancel()
            await queue.worker(quorate.Job.json, lease=60, until_empty=True).run()
            assert (await asyncio.gather(*others), waits_per_watch()) == (list(range(1, 10)), [])

    monkeypatch.setattr(outcome, "_REREAD", 3600)
    asyncio.run(main())


def test_closing_the_client_ends_a_wait(client, name, pool):
    queue = client.queue(name)
    number = queue.submit("")
    wait = pool.submit(queue.wait, number)
    with pytest.raises(TimeoutError):
        queue.wait(number, 0.1)
    client.close()
    assert isinstance(wait.exception(PATIENCE), quorate.NotAppliedError)


def test_a_long_poll_returns_a_fence_that_may_be_a_text(client, name, pool):
    assert client.long_poll("locks", "leader", {"name": name}, wait=0.01)["leader"] is None
    poll = pool.submit(client.long_poll, "locks", "leader", {"name": name}, wait=PATIENCE)
    with client.lock(name, ttl=3600):
        counter = client.fenced(str(poll.result()["leader"]["token"])).counter(name)
        assert counter.add() == 1
    with pytest.raises(quorate.RefusedError) as raised:
        counter.add()
    assert raised.value.refusal == "fenced"


def test_health_has_the_fields_of_its_type(client):
    until(lambda: client.health()["writable"])
    assert quorate.Health.__required_keys__ <= client.health().keys()
