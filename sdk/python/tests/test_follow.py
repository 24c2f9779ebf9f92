"""Following the keys with a prefix."""

import asyncio

import pytest

import quorate
from support import patient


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
