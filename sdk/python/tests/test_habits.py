"""What users of `threading`, redis-py, `datetime` and `json` expect."""

import asyncio
import inspect
import math
import threading
from concurrent.futures import ThreadPoolExecutor
from contextvars import copy_context
from datetime import timedelta

import pytest

import quorate
from support import PATIENCE, claims, refusal, until

HOUR, MOMENT = timedelta(hours=1), timedelta(milliseconds=20)


@pytest.mark.parametrize(
    ("options", "arguments"),
    [
        ({}, {"blocking": False}),
        ({}, {"timeout": MOMENT}),
        ({}, {"blocking": True, "blocking_timeout": 0.02}),
        ({"wait": HOUR}, {"timeout": 0}),
        ({"blocking": False}, {}),
        ({"blocking_timeout": MOMENT}, {}),
    ],
)
def test_acquire_returns_whether_it_got_the_lock(client, name, options, arguments):
    first, second = (client.lock(name, timeout=HOUR, **options) for _ in range(2))
    assert (first.locked(), first.owned()) == (False, False)
    assert first.acquire(**arguments) is True
    assert (second.acquire(**arguments), first.acquire(**arguments)) == (False, False)
    assert (second.locked(), second.owned(), first.owned()) == (True, False, True)
    assert first.remaining > 3000
    first.release()
    until(lambda: claims(client, name) == (0, 0))


@pytest.mark.parametrize("options", [{"wait": 0}, {"blocking": False}, {"blocking_timeout": MOMENT}])
def test_a_block_never_runs_without_its_lock(client, name, options):
    with client.lock(name, ttl=HOUR), pytest.raises(quorate.RefusedError) as raised, client.lock(name, **options):
        pytest.fail("the block ran")
    assert raised.value.refusal == "locked"


@pytest.mark.parametrize("arguments", [(True,), (True, -1)])
def test_the_arguments_of_acquire_override_those_of_the_lock(client, name, pool, arguments):
    lock = client.lock(name, ttl=HOUR, blocking=False)
    with lock:
        waiter = pool.submit(lock.acquire, *arguments)
        until(lambda: claims(client, name) == (1, 1))
    assert waiter.result() is True and not lock.owned()
    # As with `threading.Lock`, any thread may release.
    lock.release()
    assert not lock.locked()


def test_threads_share_a_lock_object(client, name, pool):
    def increment(_):
        with lock:
            counter = lock.client.counter(name)
            counter.set(counter.get() + 1)

    lock = client.lock(name, ttl=HOUR)
    list(pool.map(increment, range(8)))
    assert (client.counter(name).get(), claims(client, name)) == (8, (0, 0))


def test_two_requests_on_one_pooled_thread_take_turns(client, name):
    lock = client.lock(name, ttl=HOUR)
    with ThreadPoolExecutor(1) as pool:
        first, second = (pool.submit(copy_context().run, lock.acquire) for _ in range(2))
        until(lambda: second.done() or claims(client, name) == (1, 1))
        lock.release()
        assert first.result() and second.result()


def test_a_thread_that_lost_a_shared_lock_neither_uses_nor_releases_the_next_grant(client, name, pool):
    def succeed():
        with lock:
            steps.wait()
            steps.wait()
            return lock.client.counter(name).add()

    lock, steps = client.lock(name, ttl=HOUR), threading.Barrier(2, timeout=PATIENCE)
    with refusal("lock_lost"), lock:
        client.call("locks", "force_release", {"name": name})
        successor = pool.submit(succeed)
        steps.wait()
        with pytest.raises(quorate.RefusedError) as raised:
            lock.client.counter(name).add()
    steps.wait()
    assert (raised.value.refusal, successor.result()) == ("fenced", 1)


def test_tasks_share_a_semaphore_object(quorate_cluster, name):
    async def hold(lock):
        async with lock:
            token = lock.token
            await lock.client.counter(name).add()
            assert lock.token == token
            return token

    async def main():
        async with quorate_cluster.async_client() as client:
            lock = client.lock(name, ttl=HOUR, permits=2)
            assert len(set(await asyncio.gather(*(hold(lock) for _ in range(6))))) == 6
            assert await asyncio.create_task(lock.acquire())
            assert await lock.owned() and not await lock.locked()
            await lock.release()
            assert not await lock.owned()

    asyncio.run(main())


def test_no_parameter_takes_only_seconds():
    for kind in map(vars(quorate).get, quorate.__all__):
        for name, method in inspect.getmembers(kind, inspect.isfunction):
            if not name.startswith("_") or kind.__name__.endswith("Client"):
                for parameter in map(str, inspect.signature(method).parameters.values()):
                    assert "float" not in parameter or "timedelta" in parameter, method


def test_a_time_may_be_a_timedelta(quorate_cluster, name):
    with quorate.Client(quorate_cluster.servers, timeout=HOUR, attempt_timeout=HOUR, session_ttl=HOUR) as client:
        counter = client.with_timeout(HOUR).counter(name)
        counter.add(ttl=HOUR)
        assert 3_000_000 < counter.read()["ttl_ms"] <= 3_600_000
        counter.expire(HOUR * 48)
        assert counter.read()["ttl_ms"] > 47 * 3_600_000
        assert client.limit(name, rate=2, per=HOUR).take(wait=HOUR) == 1
        queue = client.queue(name)
        queue.worker(str, lease=HOUR / 60, until_empty=True).run()
        assert (
            queue.job(queue.submit("", delay=HOUR, backoff=MOMENT, unique="u", unique_for=HOUR))["state"] == "delayed"
        )
        with client.election(name).campaign("a", ttl=HOUR) as lock:
            assert not lock.wait_lost(MOMENT) and not lock.wait_lost(-1)


@pytest.mark.parametrize(
    "call",
    [
        lambda client: client.lock("a", ttl=-HOUR),
        lambda client: client.lock("a", timeout=5, ttl=5),
        lambda client: client.lock("a", wait=5, blocking=False),
        lambda client: client.lock("a").acquire(timeout=-2),
        lambda client: client.lock("a").acquire(timeout=1, blocking_timeout=1),
        lambda client: client.with_timeout(timedelta()),
        lambda client: client.queue("a").wait(1, math.nan),
        lambda client: client.counter("a").set(1, ttl=1, lease=1),
        lambda client: client.register("a").set_json(math.nan),
        lambda client: client.fenced(""),
        lambda client: client.fenced("-1"),
    ],
)
def test_a_bad_value_is_rejected(client, call):
    with pytest.raises(ValueError):
        call(client)


def test_values_payloads_and_results_may_be_json(client, name):
    register, queue = client.register(name), client.queue(name)
    values = [{"to": ["Zoë", 2**63]}, [], 0, False, None]
    assert register.get_json("absent") == "absent"
    for value in [*values, "5"]:
        register.set_json(value)
        assert register.get_json("absent") == value
    numbers = [queue.submit(value) for value in values]
    queue.worker(quorate.Job.json, lease=60, until_empty=True).run()
    assert [queue.wait_json(number) for number in numbers] == values


def test_a_lock_accepts_the_options_of_redis_py_that_it_does_not_need(client, name, pool):
    lock = client.lock(name, timeout=60, sleep=0.1, thread_local=False)
    assert lock.acquire()
    pool.submit(lock.release).result()
    assert not lock.locked()
