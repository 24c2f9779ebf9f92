"""Keeps the state of a Patroni cluster in the keys of Quorate.

The leader lock and the members are keys with a TTL. Patroni's versions are the keys' revisions, and each poll
reads all keys of the cluster as one state. The client retries a call at other servers until `retry_timeout`, and
applies a write only once, so nothing here retries.
"""

from __future__ import annotations

import json
import logging
import threading
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

import quorate
from patroni.dcs import (
    AbstractDCS,
    Cluster,
    ClusterConfig,
    Failover,
    Leader,
    Member,
    Status,
    SyncState,
    TimelineHistory,
)
from patroni.exceptions import DCSError

if TYPE_CHECKING:
    from patroni.postgresql.mpp import AbstractMPP

logger = logging.getLogger(__name__)

# The settings of the section `quorate`. They are arguments of `quorate.Client`.
_SETTINGS = {"servers", "ca", "token", "token_file", "cluster", "discover"}
# What Patroni copies into that section.
_PATRONI_SETTINGS = {"namespace", "name", "scope", "loop_wait", "patronictl", "ttl", "retry_timeout"}

# The revision and the value of keys, by their names below some path.
Keys = Mapping[str, tuple[int, str]]


class QuorateError(DCSError):
    """Quorate has not answered, or has refused a request. A leader that gets this demotes itself."""


@contextmanager
def _failing_as_store() -> Iterator[None]:
    try:
        yield
    except quorate.Error as error:
        logger.error("Quorate: %s", error)
        raise QuorateError(str(error)) from error


def _succeeds(write: Callable[[], object]) -> bool:
    """For the writes whose failure Patroni expects as False."""
    try:
        with _failing_as_store():
            return bool(write())
    except QuorateError:
        return False


def _compact(data: object) -> str:
    return json.dumps(data, separators=(",", ":"))


def _failsafe(text: str) -> dict[str, str] | None:
    try:
        members = json.loads(text)
    except ValueError:
        return None
    return members if isinstance(members, dict) else None


class Quorate(AbstractDCS):
    """Patroni finds this class by the name of its module."""

    def __init__(self, config: dict[str, Any], mpp: AbstractMPP) -> None:
        super().__init__(config, mpp)
        # A misspelt `servers` would otherwise select the cluster of the user's login.
        if unknown := config.keys() - _SETTINGS - _PATRONI_SETTINGS:
            raise ValueError(f"the section quorate has no setting {min(unknown)!r}; use {', '.join(sorted(_SETTINGS))}")
        # It stays with its first cluster. A member that moved to a restored one by itself could become a second leader.
        self._client = quorate.Client(**{name: config[name] for name in _SETTINGS & config.keys()})
        self._ttl = int(config.get("ttl") or 30)
        self._watcher: threading.Thread | None = None
        self.set_retry_timeout(config.get("retry_timeout") or 10)

    @property
    def ttl(self) -> int:
        return self._ttl

    def set_ttl(self, ttl: int) -> bool | None:
        self._ttl = int(ttl)
        return None

    def set_retry_timeout(self, retry_timeout: int) -> None:
        self._retry_timeout = retry_timeout
        self._client = self._client.with_timeout(retry_timeout)
        self._kv = self._client.kv

    def _load_cluster(
        self, path: str, loader: Callable[[Any], Cluster | dict[int, Cluster]]
    ) -> Cluster | dict[int, Cluster]:
        with _failing_as_store():
            return loader(path)

    def _read(self, path: str) -> Keys:
        keys = {}
        for row in self._kv.rows(path):
            assert row.mod_revision is not None
            text = row.value if isinstance(row.value, str) else row.value.decode(errors="replace")
            keys[row.key.removeprefix(path)] = (row.mod_revision, text)
        return keys

    def _postgresql_cluster_loader(self, path: str) -> Cluster:
        return self._cluster_of(self._read(path))

    def _mpp_cluster_loader(self, path: str) -> dict[int, Cluster]:
        groups: dict[int, dict[str, tuple[int, str]]] = defaultdict(dict)
        for key, row in self._read(path).items():
            group, _, name = key.partition("/")
            if name and self._mpp.group_re.match(group):
                groups[int(group)][name] = row
        return {group: self._cluster_of(keys) for group, keys in groups.items()}

    def _cluster_of(self, keys: Keys) -> Cluster:
        members = {
            name: Member.from_node(revision, name, None, value)
            for key, (revision, value) in keys.items()
            if (name := key.removeprefix(self._MEMBERS)) != key and "/" not in name
        }
        leader = None
        if self._LEADER in keys:
            revision, name = keys[self._LEADER]
            leader = Leader(revision, None, members.get(name, Member(-1, name, None, {})))
        values = {key: value for key, (_, value) in keys.items()}
        return Cluster(
            initialize=values.get(self._INITIALIZE),
            config=ClusterConfig.from_node(*keys[self._CONFIG]) if self._CONFIG in keys else None,
            leader=leader,
            status=Status.from_node(values.get(self._STATUS) or values.get(self._LEADER_OPTIME)),
            members=list(members.values()),
            failover=Failover.from_node(*keys[self._FAILOVER]) if self._FAILOVER in keys else None,
            sync=SyncState.from_node(*keys[self._SYNC]) if self._SYNC in keys else SyncState.empty(),
            history=TimelineHistory.from_node(*keys[self._HISTORY]) if self._HISTORY in keys else None,
            failsafe=_failsafe(values.get(self._FAILSAFE, "")),
        )

    def _put(self, key: str, value: str, version: int | None = None) -> int | None:
        """Returns the new revision; None if the key has another `version`, or if the write has failed."""
        try:
            if version is None:
                return self._kv.put(key, value)
            return self._kv.put(key, value, if_revision=version)
        except quorate.Error as error:
            if error.refusal != "compare_failed":
                logger.error("Quorate: %s", error)
            return None

    def attempt_to_acquire_leader(self) -> bool:
        with _failing_as_store():
            return self._kv.set(self.leader_path, self._name, ttl=self._ttl, if_absent=True)

    def _update_leader(self, leader: Leader) -> bool:
        deadline = time.monotonic() + self._retry_timeout
        with _failing_as_store():
            if self._kv.set(self.leader_path, self._name, ttl=self._ttl, if_value=self._name):
                return True
            # The key may have expired since this cycle read it. Both calls must end within `retry_timeout`.
            kv = self._client.with_timeout(max(deadline - time.monotonic(), 0.1)).kv
            return kv.set(self.leader_path, self._name, ttl=self._ttl, if_absent=True)

    def take_leader(self) -> bool:
        return _succeeds(lambda: self._kv.set(self.leader_path, self._name, ttl=self._ttl))

    def _delete_leader(self, leader: Leader) -> bool:
        return _succeeds(lambda: self._kv.delete(self.leader_path, if_value=self._name))

    def touch_member(self, data: dict[str, Any]) -> bool:
        return _succeeds(lambda: self._kv.set(self.member_path, _compact(data), ttl=self._ttl))

    def initialize(self, create_new: bool = True, sysid: str = "") -> bool:
        if create_new:
            return _succeeds(lambda: self._kv.set(self.initialize_path, sysid, if_absent=True))
        path = self.initialize_path

        def replace() -> bool:
            outcome = self._client.transaction(
                if_=[{"exists": {"key": path}}], then=[{"set": {"key": path, "value": sysid}}]
            )
            return outcome["succeeded"]

        return _succeeds(replace)

    def cancel_initialization(self) -> bool:
        return _succeeds(lambda: self._kv.delete(self.initialize_path))

    def delete_cluster(self) -> bool:
        return _succeeds(lambda: self._kv.delete_prefix(self.client_path("")))

    def set_failover_value(self, value: str, version: int | None = None) -> bool:
        return self._put(self.failover_path, value, version) is not None

    def set_config_value(self, value: str, version: int | None = None) -> bool:
        return self._put(self.config_path, value, version) is not None

    def set_history_value(self, value: str) -> bool:
        return self._put(self.history_path, value) is not None

    def set_sync_state_value(self, value: str, version: int | None = None) -> int | bool:
        return self._put(self.sync_path, value, version) or False

    def delete_sync_state(self, version: int | None = None) -> bool:
        if version is None:
            return _succeeds(lambda: self._kv.delete(self.sync_path))
        return _succeeds(lambda: self._kv.delete(self.sync_path, if_revision=version))

    def _write_leader_optime(self, last_lsn: str) -> bool:
        return self._put(self.leader_optime_path, last_lsn) is not None

    def _write_status(self, value: str) -> bool:
        return self._put(self.status_path, value) is not None

    def _write_failsafe(self, value: str) -> bool:
        return self._put(self.failsafe_path, value) is not None

    def watch(self, leader_version: int | None, timeout: float) -> bool:
        """Sleeps until Patroni's next cycle, which begins early if the leader changes."""
        if self._watcher is None or not self._watcher.is_alive():
            self._watcher = threading.Thread(target=self._wake_on_new_leader, name="quorate-watch", daemon=True)
            self._watcher.start()
        try:
            return super().watch(leader_version, timeout)
        finally:
            self.event.clear()

    def _wake_on_new_leader(self) -> None:
        try:
            for _ in self._kv.follow(self.leader_path):
                self.event.set()
        except quorate.Error as error:
            logger.error("Quorate: cannot watch the leader: %s", error)
