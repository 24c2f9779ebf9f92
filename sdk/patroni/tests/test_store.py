"""The store alone, as Patroni calls it."""

import importlib.util

import pytest
from patroni.postgresql.mpp import get_mpp
from quorate.testing import DevCluster

from site_under_test import PACKAGE

_spec = importlib.util.spec_from_file_location("patroni_quorate", PACKAGE / "src/patroni/dcs/quorate.py")
store = importlib.util.module_from_spec(_spec)
_spec.loader.exec_module(store)


def member(cluster, name, **settings):
    return store.Quorate({"name": name, "scope": "shop", "servers": cluster.servers, **settings}, get_mpp({}))


def test_a_leader_takes_its_expired_key_again_unless_another_has_it():
    with DevCluster() as cluster, cluster.client() as client:
        first, second = member(cluster, "pg1"), member(cluster, "pg2")
        assert first.attempt_to_acquire_leader() and not second.attempt_to_acquire_leader()
        seen = first.get_cluster()
        client.kv.delete(first.leader_path)
        assert first.update_leader(seen, None)
        client.kv.delete(first.leader_path)
        assert second.attempt_to_acquire_leader() and not first.update_leader(seen, None)


def test_a_member_enters_a_cluster_that_has_replaced_its_own_only_after_a_restart():
    with DevCluster() as cluster:
        first = member(cluster, "pg1")
        first.get_cluster()
        first.set_retry_timeout(1)
        cluster.dev("down", "--clean")
        cluster.dev("up", "1", "--bare", "--base-port", str(int(cluster.servers[0].rpartition(":")[2]) - 1))

        for _ in range(3):
            with pytest.raises(store.QuorateError):
                first.get_cluster()
        assert member(cluster, "pg1").attempt_to_acquire_leader()


def test_a_misspelt_setting_is_refused():
    with pytest.raises(ValueError, match="'server'"):
        store.Quorate({"name": "pg1", "scope": "shop", "server": "127.0.0.1:1"}, get_mpp({}))
