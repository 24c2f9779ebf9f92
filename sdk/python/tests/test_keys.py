"""Counters, registers, limits and watches."""

import asyncio

import pytest

import quorate
from support import until


def test_a_counter_has_64_bits(client, name):
    counter = client.counter(name)
    counter.set(2**63 - 2)
    assert counter.add() == counter.get() == 2**63 - 1
    with pytest.raises(quorate.RefusedError, match="overflow"):
        counter.add()
    assert (counter.compare_and_set(0, 1), counter.compare_and_set(2**63 - 1, 1)) == (False, True)
    counter.delete()
    assert not counter.read()["exists"]


def test_any_text_can_be_a_name(client, name):
    register = client.register(f' {name} ä/..?&=#%+"😀')
    with register.watch() as watch:
        assert register.compare_and_set(None, "a\n")
        register.append("ü")
        assert register.get() == register.read()["value"] == "a\nü"
        assert [(change.topic, change.value) for change in (next(watch), next(watch))] == [
            (register.name, "a\n"),
            (register.name, "a\nü"),
        ]


@pytest.mark.parametrize(("kind", "value"), [("counter", 1), ("register", "")])
def test_a_key_expires_unless_it_is_persisted(client, name, kind, value):
    key = getattr(client, kind)(name)
    with key.watch() as watch:
        key.set(value, ttl=600)
        assert 0 < key.read()["ttl_ms"] <= 600_000
        key.persist()
        assert "ttl_ms" not in key.read()
        key.expire(0.01)
        changes = [(change.deleted, change.expired) for change in (next(watch), next(watch))]
    assert changes == [(False, False), (True, True)]


def test_a_limit_waits_for_its_tokens(client, name):
    limit = client.limit(name, rate=10, burst=1)
    assert [limit.take(wait=60) for _ in range(3)] == [0, 0, 0]


def test_a_watch_continues_at_the_position_of_another(client, name):
    counter = client.counter(name)
    watch = counter.watch()
    client.transaction(then=[{"add": {"counter": name, "amount": 1}}] * 2)
    counter.add()
    first = next(watch)
    assert watch.position == first.position
    assert next(counter.watch(after=watch.position)) == next(watch)


@pytest.mark.parametrize("closed", ["watch", "client"])
def test_close_ends_a_loop_in_another_thread(client, name, pool, closed):
    watch, values = client.counter(name).watch(), []
    loop = pool.submit(lambda: [values.append(change.value) for change in watch])
    client.counter(name).add()
    until(lambda: values)
    (watch if closed == "watch" else client).close()
    loop.result()
    assert values == [1]


def test_cancelled_steps_of_a_watch_lose_nothing(quorate_cluster, name):
    async def main():
        async with quorate_cluster.async_client() as client, client.counter(name).watch() as watch:
            adds, values = asyncio.gather(*(client.counter(name).add() for _ in range(200))), []
            while len(values) < 200:
                step = asyncio.ensure_future(anext(watch))
                await asyncio.sleep(0)
                if not step.cancel():
                    values.append(step.result().value)
            await adds
            return values

    assert asyncio.run(main()) == list(range(1, 201))


def test_a_reset_fills_the_bucket(client, name):
    limit = client.limit(name, rate=3, per=86_400)
    limit.take(3)
    limit.reset()
    assert limit.take() == 2
