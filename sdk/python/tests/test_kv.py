"""The revisions of keys, and the one kind of a name."""

import asyncio

import pytest

import quorate
from support import patient, problem


def refused(call, *args, **options):
    with pytest.raises(quorate.RefusedError) as raised:
        call(*args, **options)
    return raised.value


@pytest.mark.parametrize(("value", "read"), [(0, "0"), ("", ""), (b"\xff", b"\xff")])
def test_an_entry_has_the_revision_of_the_last_write(client, name, value, read):
    assert client.kv.entry(name) is None
    revision = client.kv.put(name, value, if_revision=0)
    client.kv.set(f"other/{name}", 1)
    entry = quorate.Entry(name, read, revision, ttl=None, lease=None)
    assert client.kv.entry(name) == entry
    assert list(client.kv.rows(name)) == [quorate.KeyRow(name, read, revision)]
    assert dict(client.kv.list(name)) == {name: read}
    with client.pipeline() as pipeline:
        found, absent = pipeline.kv.entry(name), pipeline.kv.entry(f"{name}/absent")
    assert (found.value, absent.value) == (entry, None)


def test_concurrent_updates_lose_nothing(quorate_cluster, name):
    async def append(kv, letter):
        while True:
            entry = await kv.entry(name)
            value, revision = (entry.value, entry.mod_revision) if entry else ("", 0)
            if await kv.set(name, value + letter, if_revision=revision):
                return

    async def main():
        async with quorate_cluster.async_client() as client:
            await asyncio.gather(*(append(client.kv, letter) for letter in "abcdefgh"))
            return await client.kv.get(name)

    assert sorted(asyncio.run(main())) == list("abcdefgh")


def test_a_conflict_has_the_current_value_and_revision(client, name):
    kv = client.kv
    assert refused(kv.put, name, "a", if_revision=1).current == {"value": None, "mod_revision": 0}
    old, new = kv.put(name, "a"), kv.put(name, "a")
    assert kv.set(name, "b", if_revision=old) is False
    for error in (refused(kv.put, name, "b", if_revision=old), refused(kv.remove, name, if_value="b")):
        assert (error.refusal, error.current) == ("compare_failed", {"value": "a", "mod_revision": new})
    long = kv.put(name, "x" * 2000, if_revision=new)
    assert refused(kv.put, name, "b", if_absent=True).current == {"length": 2000, "mod_revision": long}


def test_a_delete_needs_its_condition(client, name):
    kv = client.kv
    revision = kv.put(name, 7)
    for condition in ({"if_revision": 0}, {"if_revision": revision + 1}, {"if_value": 8}, {"if_value": ""}):
        assert kv.delete(name, **condition) is False
    assert kv.delete(name, if_revision=revision) is True
    assert kv.set(name, b"\xff") is True
    assert (kv.remove(name, if_value=b"\xff"), kv.remove(name)) == (True, False)


def test_keep_ttl_keeps_a_ttl_or_a_lease(client, name):
    kv = client.kv
    kv.set(name, 1, ttl=600)
    kv.set(name, "a", keep_ttl=True)
    assert 500 < kv.entry(name).ttl <= 600
    assert refused(kv.set, name, "b", keep_ttl=True, ttl=5).code == "bad_request"
    with client.lease(600) as lease:
        kv.set(name, "b", lease=lease)
        kv.set(name, "c", keep_ttl=True)
        assert kv.entry(name).lease == lease.id
        kv.set(name, "d", keep_ttl=False)
    assert kv.entry(name).ttl is None


def test_a_missing_or_malformed_condition_is_an_error(client, name):
    client.kv.set(name, "a")
    for kv in (client.kv, client.pipeline().kv):
        for options in ({"if_revision": None}, {"if_revision": False}, {"if_revision": "1"}, {"revision": 1}):
            with pytest.raises(TypeError):
                kv.set(name, "b", **options)
            with pytest.raises(TypeError):
                kv.delete(name, **options)
        with pytest.raises(TypeError):
            kv.delete(name, if_value=None)
        with pytest.raises(ValueError, match="negative"):
            kv.put(name, "b", if_revision=-1)
    condition = {"mod_revision": {"key": name, "value": None}}
    assert refused(client.transaction, if_=[condition], then=[{"delete": {"key": name}}]).code == "bad_request"
    # Here None is a condition too: the key must be absent.
    assert client.kv.set(name, "b", if_value=None) is False
    assert client.kv.get(name) == "a"


def test_a_conflict_refuses_a_whole_pipeline(client, name):
    old = client.kv.put(name, "a", ttl=600)
    with client.pipeline() as pipeline:
        new = pipeline.kv.put(name, "b", if_revision=old, keep_ttl=True)
        entry = pipeline.kv.entry(name)
    assert entry.value.mod_revision == new.value > old and 500 < entry.value.ttl <= 600
    pipeline = client.pipeline()
    pipeline.kv.set(f"{name}/other", 1)
    pipeline.kv.delete(name, if_revision=old)
    error = refused(pipeline.execute)
    assert (error.index, error.current) == (1, {"value": "b", "mod_revision": new.value})
    assert dict(client.kv.list(name)) == {name: "b"}


def test_a_transaction_takes_keys_and_revisions(client, name):
    unchanged = {"mod_revision": {"key": name, "value": client.kv.put(name, 41)}}
    replies = [client.transaction(if_=[unchanged], then=[{"add": {"key": name, "amount": 1}}]) for _ in range(2)]
    assert [reply["succeeded"] for reply in replies] == [True, False]
    entry = client.kv.entry(name)
    assert (entry.value, entry.mod_revision) == ("42", replies[0]["results"][0]["mod_revision"])


def test_a_typed_call_on_the_other_kind_is_refused(client, name):
    client.kv.set(name, 748213)
    assert refused(client.register(name).get).refusal == "wrong_kind"
    assert refused(client.register(name).compare_and_set, None, "a").refusal == "wrong_kind"
    assert refused(client.get_registers, [name, f"{name}/absent"]).refusal == "wrong_kind"
    client.kv.set(name, "off")
    assert refused(client.counter(name).add).refusal == "wrong_kind"


def test_servers_of_release_0_6_get_no_new_field_and_report_no_revision(proxy, name):
    proxy.intercept = lambda request: (200, {"key": name, "value": "a"}) if "kv/get" in request.path else None
    with patient(quorate.Client, proxy) as client:
        client.kv.set(name, "a", keep_ttl=False)
        client.kv.delete(name)
        assert client.kv.entry(name) == quorate.Entry(name, "a", None, None, None)
    sent = [item["quorate-kv"] for _, items in proxy.batches for item in items]
    assert sent == [{"set": {"key": name, "value": "a"}}, {"delete": {"key": name}}]


def test_get_many_returns_the_values_in_the_order_of_the_keys(client, name):
    client.kv.set(f"{name}/a", 1)
    client.kv.set(f"{name}/b", b"\xff")
    assert client.kv.get_many(f"{name}/{key}" for key in "bxa") == [b"\xff", None, "1"]
    assert refused(client.kv.get_many, ["a"] * 10_001).refusal == "too_large"
    with pytest.raises(TypeError):
        client.kv.get_many(name)


@pytest.mark.parametrize("is_found", [True, False])
def test_delete_prefix_lists_the_keys_only_if_the_servers_refuse_to_find_them(client, proxy, name, is_found):
    def refuse(items, forward):
        if is_found or "delete_prefix" not in items[0]["quorate-kv"]:
            return forward()
        return 200, [{"refused": problem(409, "refused", refusal="needs_names")[1] | {"status": 409}}]

    with client.pipeline() as pipeline:
        for number in range(500):
            pipeline.kv.set(f"{name}/{number}", number)
    proxy.on_batch = refuse
    with patient(quorate.Client, proxy) as proxied:
        assert proxied.kv.delete_prefix(f"{name}/") == 500
    assert any("/list" in path for _, path in proxy.requests) != is_found
    assert not list(client.kv.list(f"{name}/"))
