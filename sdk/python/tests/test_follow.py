"""Following the keys with a prefix."""

import asyncio

import pytest

import quorate
from support import patient, problem, until


def test_a_follower_gets_long_values_and_no_delete_for_a_change_of_kind(client, name):
    key = f"{name}/a"
    changes = client.follow(f"{name}/")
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
    changes = client.follow(key)
    assert next(changes) == {key: "3"}
    client.register(key).set("")
    client.counter(key).add()
    assert next(changes) == {key: "4"}
    client.counter(key).delete()
    assert next(changes) == {key: ""}
    client.register(key).delete()
    assert next(changes) == {key: None}


@pytest.mark.parametrize("answer", [problem(410, "compacted"), problem(503, "no_primary")])
def test_a_follower_lists_again_if_the_watch_fails(proxy, client, name, pool, answer):
    gone, kept, new = (f"{name}/{last}" for last in ("gone", "kept", "new"))
    client.register(gone).set("a")
    client.counter(kept).set(1)
    proxy.intercept = lambda request: answer if request.path.startswith("/v1/watch") else None
    with quorate.Client(proxy.url, timeout=2) as other:
        changes = other.follow(f"{name}/")
        assert next(changes) == {gone: "a", kept: "1"}
        client.transaction(then=[{"delete": {"register": gone}}, {"set": {"register": new, "value": "b"}}])
        waiting = pool.submit(next, changes)
        until(waiting.done)
        assert waiting.result() == {gone: None, new: "b"}


def test_a_follower_fails_if_a_retry_cannot_help(proxy, name):
    with patient(quorate.Client, proxy) as client:
        changes = client.follow(name)
        assert next(changes) == {}
        with pytest.raises(quorate.RefusedError) as raised:
            next(changes)
    assert raised.value.code == "forbidden"


def test_an_async_follower_ends_with_its_client(quorate_cluster, name):
    async def main():
        seen = []
        client = quorate.AsyncClient(quorate_cluster.servers)
        async for changes in client.follow(name):
            seen.append(changes)
            await (client.close() if changes else client.counter(name).add())
        return seen

    assert asyncio.run(main()) == [{}, {name: "1"}]
