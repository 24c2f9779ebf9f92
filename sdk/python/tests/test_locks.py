import asyncio
import time

import pytest

import quorate
from quorate._core import timer
from quorate._engine import hold
from support import claims, patient, refusal, until


def test_a_lock_excludes_threads_of_the_same_client(client, name, pool):
    def increment(_):
        with client.lock(name, ttl=60) as lock:
            counter = lock.client.counter(name)
            counter.set(counter.get() + 1)

    list(pool.map(increment, range(12)))
    assert (client.counter(name).get(), claims(client, name)) == (12, (0, 0))


@pytest.mark.parametrize("wait", [0, 0.1])
def test_a_wait_that_is_over_is_a_refusal(client, name, wait):
    with client.lock(name, ttl=60, permits=2), client.lock(name, ttl=60, permits=2):
        with pytest.raises(quorate.RefusedError) as raised:
            client.lock(name, permits=2, wait=wait).acquire()
        assert raised.value.refusal == "locked"
        until(lambda: claims(client, name) == (2, 0))


def test_a_lock_object_has_one_holder_at_a_time(client, name):
    lock = client.lock(name, ttl=60)
    with pytest.raises(RuntimeError, match="not been acquired"):
        lock.release()
    with lock:
        first = lock.token
        with pytest.raises(RuntimeError, match="in use"):
            lock.acquire()
        assert not lock.wait_lost(0)
    assert lock.lost
    with lock:
        assert lock.token > first and not lock.lost


def test_a_held_lock_is_renewed(client, name, monkeypatch):
    clock = timer.clock
    # The acquire seems to have begun a third of the TTL ago.
    with monkeypatch.context() as patch:
        patch.setattr(hold, "clock", lambda: clock() - (1200 if not lock._grant else 0))
        lock = client.lock(name, ttl=3600)
        with lock:
            until(lambda: lock.remaining > 3500)


def test_a_suspend_loses_the_lock_and_passes_it_on(client, name, monkeypatch):
    with refusal("lock_lost"), client.lock(name, ttl=3600) as lock:
        clock = timer.clock
        with monkeypatch.context() as patch:
            patch.setattr(timer, "clock", lambda: clock() + 3600)
            assert lock.wait_lost()
        until(lambda: claims(client, name) == (0, 0))
        assert lock.lost


def test_a_forced_release_is_noticed(client, name):
    with refusal("lock_lost"), client.lock(name, ttl=3600) as lock:
        client.call("locks", "force_release", {"name": name})
        assert lock.wait_lost(60)


def test_a_waiter_whose_lease_has_ended_queues_again(client, name, pool):
    def waiters():
        return [waiter["lease"] for waiter in client.query("locks", "show", {"name": name})["waiters"]]

    with client.lock(name, ttl=60):
        waiter = pool.submit(client.lock(name, ttl=60).acquire)
        (lease,) = until(waiters)
        client.call("locks", "revoke_lease", {"lease": lease})
        until(waiters)
    waiter.result()


def test_an_acquire_that_is_cancelled_at_any_step_leaves_no_claim(quorate_cluster, client, name):
    async def main():
        async with quorate_cluster.async_client() as other:
            for steps in range(0, 200, 7):
                lock = other.lock(name, ttl=3600)
                acquire = asyncio.create_task(lock.acquire())
                for _ in range(steps):
                    await asyncio.sleep(0)
                acquire.cancel()
                await asyncio.wait([acquire])
                if not acquire.cancelled():
                    await lock.release()
            await asyncio.to_thread(until, lambda: claims(client, name) == (0, 0))

    asyncio.run(main())


def test_an_observer_sees_leaders_come_and_go(client, name, pool):
    election = client.election(name)
    assert election.leader() is None
    first = pool.submit(election.next_leader)
    with election.campaign("a", ttl=60) as lock:
        assert (first.result()["value"], first.result()["token"]) == ("a", lock.token)
    assert election.next_leader(first.result()) is None


def test_a_waiter_collects_its_grant(proxy, client, name, pool):
    with patient(quorate.Client, proxy) as other:
        lock = other.lock(name, ttl=60)
        with client.lock(name, ttl=60):
            waiter = pool.submit(lock.acquire)
            until(lambda: claims(client, name) == (1, 1))
            # An earlier grant needs no collection.
            time.sleep(0.3)
        waiter.result()
        assert lock.client.counter(name).add() == 1
    assert ("POST", "/v1/quorate-locks/collect") in proxy.requests


def test_a_list_without_a_limit_has_all_leases(client: quorate.Client) -> None:
    create = {"locks": {"create_lease": {"ttl_ms": 600_000}}}
    leases = [reply["lease"] for reply in client.atomic([create] * 1001)]
    assert set(leases) <= {row["lease"] for row in client.leases.list()["leases"]}
    client.atomic([{"locks": {"revoke_lease": {"lease": lease}}} for lease in leases])


def test_a_lease_is_listed_shown_and_revoked(client, name, monkeypatch):
    monkeypatch.setattr("quorate._sync.leases._PAGE", 1)
    lease = client.call("locks", "create_lease", {"ttl_ms": 600_000})["lease"]
    token = client.call("locks", "acquire", {"name": name, "lease": lease})["token"]
    keys = [f"{name}/a", f"{name}/b"]
    for key in keys:
        client.call("keys", "set", {"register": key, "value": "x", "lease": lease})
    assert [row["lease"] for row in client.leases.list(after=lease - 1, limit=1)["leases"]] == [lease]
    shown = client.leases.show(lease)
    assert ([row["token"] for row in shown["locks"]], shown["counters"], shown["registers"]) == ([token], [], keys)
    assert [client.leases.revoke(lease) for _ in range(2)] == [True, False]
    with pytest.raises(quorate.RefusedError) as raised:
        client.leases.show(lease)
    assert raised.value.refusal == "lease_ended"
