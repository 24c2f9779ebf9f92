"""Measures the rows of the overview.

The machine's speed drifts by more than the differences that matter. So the systems of a row take
short turns, and the report compares each turn only with its neighbour. Some loads leave work behind,
such as a flush or a compaction, which would slow the next system down. Those get fresh servers, which
stop before the next ones start.
"""

from __future__ import annotations

from contextlib import ExitStack
from typing import Union

from comparison import CONNECTIONS, COUNTER, FLUSH_CYCLE, KEYS, MANY, RANDOM, TURN, Comparison, Window, words
from nats import Nats
from rows import MILLION, MOMENTS, OURS, PEERS, ROWS, SERIAL_THREADS, SHARED_CLIENT, Row
from systems import Etcd, Quorate, Redis

AnySystem = Union[Etcd, Nats, Quorate, Redis]

# For large values: long enough for several flushes.
VALUES = Window(warmup=0.5, secs=3)
# For a thousand counters, as the reference for a million.
REFERENCE = Window(warmup=0.3, secs=1.5)
REDIS_COMMANDS = {"incr": ["INCR", COUNTER], "ttl": ["SET", f"session:{RANDOM}", "x" * 100, "EX", "60"]}


class Overview:
    """One round of the overview."""

    def __init__(self, comparison: Comparison) -> None:
        self.comparison = comparison
        self.ours = [name for name in OURS if name in comparison.programs]

    def rows(self, *groups: str) -> list[Row]:
        return [row for row in ROWS if row.group in groups and row.group in self.comparison.flags.rows]

    def system(self, name: str) -> AnySystem:
        if name in OURS:
            return self.comparison.quorate(name=name)
        if name == "nats":
            return self.comparison.nats()
        return self.comparison.etcd() if name == "etcd" else self.comparison.redis(name)

    def measure(self) -> None:
        self.measure_beside_peers()
        self.measure_values()
        self.measure_service()
        self.measure_million()
        self.measure_serial_thread()

    def measure_beside_peers(self) -> None:
        for groups in (("add", "get"), ("nats",), ("distant",), ("incr", "ttl"), ("wait",)):
            if rows := self.rows(*groups):
                systems = {name: self.system(name) for name in (PEERS[groups[0]], *self.ours)}
                for system in systems.values():
                    system.links = self.comparison.links if "distant" in groups else None
                self.alternate(rows, systems)

    def measure_serial_thread(self) -> None:
        if rows := self.rows("serial"):
            self.alternate(rows, {name: self.comparison.quorate(name=name, threads=SERIAL_THREADS)
                                  for name in self.ours})

    def alternate(self, rows: list[Row], systems: dict[str, AnySystem]) -> None:
        """Starts all systems, and gives them each load in turns."""
        with ExitStack() as running:
            for system in systems.values():
                running.enter_context(system)
            for row in rows:
                for name in self.comparison.turns(systems):
                    self.load(row, name, systems[name], TURN)
                    systems[name].settle()

    def measure_values(self) -> None:
        if rows := self.rows("set"):
            for name in self.comparison.in_turn((PEERS["set"], *self.ours)):
                with self.system(name) as system:
                    for row in rows:
                        self.load(row, name, system, VALUES)

    def measure_service(self) -> None:
        """Each load gets fresh servers, because the tickets leave rows to flush."""
        comparison, peer = self.comparison, PEERS["service"]
        for row in self.rows("service"):
            for name in comparison.in_turn((peer, "quorate")):
                with comparison.quorate(name="own-service") as cluster:
                    if name == peer:
                        comparison.redis_benchmark(cluster, row.key(name), REDIS_COMMANDS["incr"], clients=64,
                                                   pipeline=16, secs=VALUES.secs)
                    else:
                        flags = words("load", servers=cluster.urls, clients=row.clients, desks=row.size,
                                      **VALUES._asdict())
                        comparison.measure(cluster, row.key(name), [cluster.binary, *flags])

    def measure_million(self) -> None:
        """The reference is measured before and after, because one turn has to cover a whole flush cycle."""
        if rows := self.rows("million"):
            for name in self.comparison.in_turn(self.ours):
                with self.comparison.quorate(name=name) as cluster:
                    self.add(rows, name, cluster, KEYS, MOMENTS[0])
                    cluster.fill(MILLION)
                    self.add(rows, name, cluster, MILLION)
                with self.comparison.quorate(name=name) as cluster:
                    self.add(rows, name, cluster, KEYS, MOMENTS[1])

    def add(self, rows: list[Row], name: str, cluster: Quorate, keys: int, moment: str = "") -> None:
        for row in rows:
            window = REFERENCE if moment else FLUSH_CYCLE
            command = self.comparison.bench_command(cluster, window, clients=row.clients, batch=row.size, keys=keys)
            self.comparison.measure(cluster, row.key(name, moment), command)

    def load(self, row: Row, name: str, system: AnySystem, window: Window) -> None:
        """Measures one system with the load generator that suits it."""
        comparison, key = self.comparison, row.key(name)
        flags: dict[str, object] = {"op": row.op, "clients": row.clients}
        if row.op == "set":
            flags["size"] = row.size
        if isinstance(system, (Etcd, Nats)):
            # NATS gets only puts, so its generator has no such flag.
            flags["op"] = isinstance(system, Etcd) and ("get" if row.op == "get" else "put")
            connections = self.connections(row, system, flags)
            comparison.measure(system, key, comparison.peer_command(system, window, conns=connections, **flags))
        elif row.group in REDIS_COMMANDS and row.size > 1:
            # Without pipelines, redis-benchmark is slower than Redis.
            comparison.redis_benchmark(system, key, REDIS_COMMANDS[row.group], row.clients, row.size, secs=window.secs)
        elif isinstance(system, Redis) or row.op == "INCR":
            comparison.measure(system, key, comparison.incr_command(system, window, row.clients))
        else:
            command = comparison.bench_command(system, window, one_client=row.size == SHARED_CLIENT, **flags)
            comparison.measure(system, key, command)

    def connections(self, row: Row, cluster: Etcd | Nats, flags: dict[str, object]) -> int:
        """The number of connections with which the peer is fastest in a trial."""
        def rate(connections: int) -> float:
            command = self.comparison.peer_command(cluster, TURN, conns=connections, **flags)
            return self.comparison.sample(cluster, command)["ops_per_sec"]

        chosen = self.comparison.connections
        if row not in chosen:
            chosen[row] = max(CONNECTIONS, key=rate) if row.clients >= MANY else 1
        return chosen[row]
