"""Following the keys with a prefix."""

import asyncio
import contextlib
from concurrent.futures import ThreadPoolExecutor

import pytest

import quorate
from quorate.testing import DevCluster
from support import patient, until


def test_a_follower_gets_long_values_and_no_delete_for_a_change_of_kind(client, name):
    key = f"{name}/a"
    changes = client.kv.follow(f"{name}/")
    assert next(changes) == {}
    client.limit(key, rate=1).take()
    client.register(key).set("x" * 2000)
    assert next(changes) == {key: "x" * 2000}
    client.transaction(then=[{"delete": {"register": key}}, {"set": {"counter": key, "value": 3}}])
    assert next(changes) == {key: "3"}
    client.kv.set(key, "")
    assert next(changes) == {key: ""}
    client.register(key).delete()
    assert next(changes) == {key: None}


def test_a_follower_sees_the_counter_of_a_name_with_both_kinds(client):
    key = "default"
    client.kv.set(key, 3)
    changes = client.kv.follow(key)
    assert next(changes) == {key: "3"}
    client.register(key).set("")
    client.counter(key).add()
    assert next(changes) == {key: "4"}
    client.counter(key).delete()
    assert next(changes) == {key: ""}
    client.register(key).delete()
    assert next(changes) == {key: None}


def test_a_follower_fails_if_a_retry_cannot_help(proxy, name):
    with patient(quorate.Client, proxy) as client:
        changes = client.kv.follow(name)
        with pytest.raises(quorate.RefusedError) as raised:
            next(changes)
    assert raised.value.code == "forbidden"


def test_an_async_follower_ends_with_its_client(quorate_cluster, name):
    async def main():
        seen = []
        client = quorate.AsyncClient(quorate_cluster.servers)
        async for changes in client.kv.follow(name):
            seen.append(changes)
            await (client.close() if changes else client.counter(name).add())
        return seen

    assert asyncio.run(main()) == [{}, {name: "1"}]


def test_another_thread_can_close_a_waiting_follower(client, name):
    changes = client.kv.follow(name)
    next(changes)
    with ThreadPoolExecutor() as threads:
        rest = threads.submit(list, changes)
        until(rest.running)
        changes.close()
        assert rest.result(60) == []


def test_a_mirror_is_ready_at_once_and_raises_when_it_is_closed(client, name):
    client.kv.set(f"{name}/a", 1)
    with client.kv.mirror(f"{name}/") as mirror:
        before = mirror.snapshot()
        assert mirror[f"{name}/a"] == "1"
        with pytest.raises(TypeError, match="snapshot"):
            dict(mirror)
        client.kv.delete(f"{name}/a")
        until(lambda: not mirror)
        assert before == {f"{name}/a": "1"}
    with pytest.raises(quorate.NotAppliedError, match="closed"):
        mirror.get(f"{name}/a")


def test_an_event_without_its_value_does_not_pass_for_a_delete(client, name):
    register = client.register(name)
    with register.watch() as changes:
        register.set("x" * 2000)
        register.delete()
        long, deleted = next(changes), next(changes)
    assert not long.deleted and not long.has_value
    with pytest.raises(LookupError):
        _ = long.value
    assert deleted.deleted and deleted.value is None


def test_bad_arguments_change_nothing(client):
    with pytest.raises(ValueError, match="empty prefix"):
        client.kv.delete_prefix("")
    with pytest.raises(TypeError, match="revision"):
        client.kv.wait("key", after=None)
    with pytest.raises(ValueError, match="max_silence"):
        client.kv.follow(max_silence=0)


def test_short_waits_neither_hide_a_silence_nor_return_an_old_state(name):
    async def step(changes):
        with contextlib.suppress(asyncio.TimeoutError):
            return await asyncio.wait_for(anext(changes), 0.05)

    async def main(cluster):
        async with cluster.async_client() as client:
            changes = client.kv.follow(name, max_silence=2)
            await anext(changes)
            assert await step(changes) is None
            for value in ("on", "off"):
                await client.kv.set(name, value)
                await asyncio.sleep(0.3)
            assert await anext(changes) == {name: "off"}
            cluster.dev("kill", "S1", "--stay")
            with pytest.raises(quorate.NotAppliedError, match="unconfirmed"):
                while changes.age < 60:
                    await step(changes)

    with DevCluster() as cluster:
        asyncio.run(main(cluster))


def test_a_change_between_short_waits_arrives(quorate_cluster, name):
    async def main():
        async with quorate.AsyncClient(quorate_cluster.servers) as client:
            changes = client.kv.follow(name)
            await anext(changes)
            for step in range(10):
                with contextlib.suppress(asyncio.TimeoutError):
                    return await asyncio.wait_for(anext(changes), 0.05)
                if step == 0:
                    await client.kv.set(name, "off")
                await asyncio.sleep(1.3)

    assert asyncio.run(main()) == {name: "off"}
