"""Runs the load generators, and records their results."""

from __future__ import annotations

import argparse
import csv
import io
import json
import resource
import subprocess
import sys
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from pathlib import Path
from typing import Any, NamedTuple, TypeVar

import report
from links import Links
from nats import Nats
from rows import Row
from systems import (
    BASELINE_PORT,
    EXPIRY_TIMEOUT,
    QUORATE_PORT,
    Etcd,
    Failed,
    Quorate,
    Redis,
    System,
    clean_environment,
    cpu_rate,
    cpu_secs,
)
from systems import run as run_program

WARMUP = 1
# The time that `quorate bench` gets to connect before its warm-up.
CONNECT_SECS = 0.05
KEYS = 1_000
# redis-benchmark replaces this with the number of a key.
RANDOM = "__rand_int__"
COUNTER = f"counter:{RANDOM}"
# From this number of clients on, both systems are also measured with shared connections: Quorate with
# this number of them to each server.
MANY, SHARED = 8, 4
# The numbers of connections that the clients of etcd or NATS may share.
CONNECTIONS = (1, 8)
# How often a measurement is tried if the machine is suspended meanwhile.
ATTEMPTS = 3

T = TypeVar("T")
# The values of a measurement, by the names in report.COLUMNS.
Result = dict[str, float]
# Turns the output of a load generator into its result.
Reader = Callable[[str], Result]


class Window(NamedTuple):
    """How long a load runs before the measurement, and during it, in seconds."""

    warmup: float
    secs: float


# One turn of systems that alternate.
TURN = Window(warmup=0.2, secs=0.5)
# Servers flush a million counters rarely. That is a large part of their work, so a measurement must cover it.
FLUSH_CYCLE = Window(warmup=0.5, secs=20)


def say(text: str) -> None:
    print(text, file=sys.stderr, flush=True)


def read_json(output: str) -> Result:
    result = json.loads(output)
    return {name: result[name] for name in ("secs", "ops_per_sec", "p50_us", "p99_us", "p999_us", "errors")}


def words(program: object, **flags: object) -> list[str]:
    """The command line of a program. A flag whose value is a bool is present or absent."""
    command = [program]
    for flag, value in flags.items():
        if value is not False:
            command += [f"--{flag.replace('_', '-')}"] + ([] if value is True else [value])
    return [str(word) for word in command]


class Comparison:
    """Runs the measurements, and collects their results."""

    def __init__(self, flags: argparse.Namespace, programs: dict[str, str | Path]) -> None:
        self.flags, self.programs = flags, programs
        self.round = 0
        self.runs: list[dict[str, object]] = []
        self.window = Window(WARMUP, flags.secs)
        self.links = Links()
        # What earlier runs have shown: the best number of connections to a peer, and the rate of redis-benchmark.
        self.connections: dict[Row, int] = {}
        self.rates: dict[tuple[object, ...], float] = {}

    def in_turn(self, items: Iterable[T]) -> list[T]:
        """The items, in reverse order in every second round."""
        return list(items) if self.round % 2 else list(items)[::-1]

    def turns(self, items: Iterable[T]) -> Iterator[T]:
        """The items forwards and backwards, so often that one TURN for each adds up to --secs."""
        ordered = self.in_turn(items)
        for turn in range(round(self.flags.secs / TURN.secs)):
            yield from ordered[::-1] if turn % 2 else ordered

    def quorate(self, servers: int = 3, tls: bool = False, name: str = "quorate", threads: int = 0) -> Quorate:
        """A cluster of the binary `name`. Two clusters can run at once if one is secured, or the baseline."""
        port = BASELINE_PORT if tls or name == "baseline" else QUORATE_PORT
        return Quorate(self.flags.dir / f"{name}-{port}", self.programs[name], servers, tls, port, threads)

    def etcd(self, tls: bool = False) -> Etcd:
        return Etcd(self.flags.dir / "etcd", self.programs["etcd"], tls)

    def nats(self) -> Nats:
        return Nats(self.flags.dir / "nats", self.programs["nats"])

    def redis(self, name: str = "redis") -> Redis:
        """One Redis server, or with the name "replicated", a primary and two replicas."""
        return Redis(self.flags.dir / name, self.programs[name], replicas=2 if name == "replicated" else 0)

    def measure(self, system: System, key: Sequence[object], command: Sequence[object],
                read: Reader = read_json) -> Result:
        """Runs a load generator, and records its result under this key (see report.KEY)."""
        result = self.sample(system, command, read)
        self.record({**dict(zip(report.KEY, key)), "round": self.round, **result})
        return result

    def sample(self, system: System, command: Sequence[object], read: Reader = read_json) -> Result:
        for _ in range(ATTEMPTS):
            result = self.run_load(system, command, read)
            if result:
                return result
            say("  the machine was suspended; measuring again")
        raise Failed(f"the machine was suspended during each of {ATTEMPTS} measurements")

    @staticmethod
    def run_load(system: System, command: Sequence[object], read: Reader) -> Result | None:
        """Runs a load generator, and returns its result with the CPU times. Returns None if the machine
        was suspended."""
        before, begun, samples = resource.getrusage(resource.RUSAGE_CHILDREN), time.monotonic(), []
        with subprocess.Popen([str(word) for word in command], env=clean_environment(), text=True,
                              stdout=subprocess.PIPE, stderr=subprocess.PIPE) as load:
            try:
                while load.poll() is None:
                    samples.append((time.monotonic(), system.cpu_secs(), cpu_secs(load.pid),
                                    *system.main_thread_secs()))
                    time.sleep(0.02)
            except BaseException:
                load.kill()
                raise
            output, errors = load.communicate()
        system.check()
        if load.returncode:
            raise Failed(f"the load generator failed: {' '.join(map(str, command))}\n{errors or output}")
        after, result = resource.getrusage(resource.RUSAGE_CHILDREN), read(output)
        times, *clocks = zip(*samples)
        rate, load_rate, *main_threads = (cpu_rate(list(zip(times, clock)), result["secs"]) for clock in clocks)
        if rate is None:
            return None
        used = after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime
        result["cpu_us"] = round(rate / result["ops_per_sec"] * 1e6, 3)
        result["load_us"] = round(load_rate / result["ops_per_sec"] * 1e6, 3)
        # The primary's is the busiest.
        result["serial_us"] = round(max(main_threads) / result["ops_per_sec"] * 1e6, 3)
        result["load_cores"] = round(used / (time.monotonic() - begun), 2)
        return result

    def record(self, run: dict[str, object]) -> None:
        self.runs.append(run)
        line = "\t".join(str(run.get(column, "")) for column in report.COLUMNS)
        with open(self.flags.dir / "runs.tsv", "a", encoding="utf-8") as file:
            file.write(line + "\n")
        say("  " + line.replace("\t", " "))

    def bench(self, cluster: Quorate, key: Sequence[object], window: Window | None = None, **flags: Any) -> None:
        """Measures with `quorate bench`."""
        self.measure(cluster, ("quorate", *key), self.bench_command(cluster, window or self.window, **flags))

    def bench_command(self, cluster: Quorate, window: Window, **flags: object) -> list[str]:
        """The current binary also generates the load of the baseline, so that only the servers differ."""
        command = words("bench", json=True, **{"servers": cluster.urls, **window._asdict(), **flags})
        return [str(word) for word in (self.programs["quorate"], *command, *cluster.client_flags)]

    def peer_command(self, cluster: Etcd | Nats, window: Window, **flags: object) -> list[str]:
        if isinstance(cluster, Nats):
            return words(self.programs["nats-load"], servers=cluster.addresses, **window._asdict(), **flags)
        command = words(self.programs["etcd-load"], endpoints=cluster.urls, **window._asdict(), **flags)
        return [*command, *map(str, cluster.client_flags)]

    def incr_command(self, system: Quorate | Redis, window: Window, clients: int) -> list[str]:
        """Redis needs `WAIT` to reply only after a replica has the write. Quorate always waits for that."""
        return words(self.programs["redis-load"], address=f"127.0.0.1:{system.redis_port}", clients=clients,
                     wait=isinstance(system, Redis) and system.replicas > 0, **window._asdict())

    def bench_expiry(self, cluster: Quorate, keys: int, begin: float, last: str) -> None:
        """Measures adds of 64 clients from the monotonic time `begin` until the counter `last` is removed."""
        time.sleep(max(0, begin - time.monotonic() - WARMUP - CONNECT_SECS))
        command = self.bench_command(cluster, Window(WARMUP, 2 * EXPIRY_TIMEOUT), clients=64)
        with subprocess.Popen(command, env=clean_environment(), text=True,
                              stdout=subprocess.PIPE, stderr=subprocess.PIPE) as load:
            try:
                cluster.await_expiry(last)
                secs = time.monotonic() - begin
            finally:
                # It then prints what it has measured so far.
                load.terminate()
            output, errors = load.communicate()
        cluster.check()
        if load.returncode:
            raise Failed(f"the load generator failed: {' '.join(command)}\n{errors or output}")
        key = dict(zip(report.KEY, ("quorate", "expiry", "add", keys, "")))
        self.record({**key, "round": self.round, **read_json(output), "work_secs": round(secs, 2)})

    def etcd_load(self, cluster: Etcd, part: str, op: str, clients: int, keys: int = KEYS,
                  window: Window | None = None) -> None:
        """Measures etcd, once for each number of connections."""
        for connections in CONNECTIONS if clients >= MANY else (1,):
            command = self.peer_command(cluster, window or self.window, conns=connections, clients=clients, op=op,
                                        keys=keys)
            self.measure(cluster, ("etcd", part, op, clients, f"{connections}-conn"), command)

    def quorate_load(self, cluster: Quorate, part: str, op: str, clients: int, keys: int = KEYS) -> None:
        """The same for Quorate: with a connection for each client, and with shared ones."""
        flags: dict[str, Any] = {"clients": clients, "op": op, "keys": keys}
        self.bench(cluster, (part, op, clients, ""), **flags)
        if clients >= MANY:
            self.bench(cluster, (part, op, clients, f"{SHARED}-conn"), connections=SHARED, **flags)

    def redis_benchmark(self, system: Quorate | Redis, key: Sequence[object], command: list[str], clients: int,
                        pipeline: int = 1, keys: int = KEYS, secs: float | None = None) -> None:
        """Measures with `redis-benchmark`, in which each client sends `pipeline` commands at once. Each
        command but GET and SET must add 1 to the key that ends with RANDOM."""
        name, counter = key[0], next(word for word in command if word.endswith(RANDOM))

        def run(requests: int) -> list[object]:
            return ["redis-benchmark", "-p", system.redis_port, "-c", clients, "-P", pipeline, "-r", keys,
                    "-n", requests, "-e", "--precision", 3, "--csv", *command]

        def read(output: str) -> Result:
            # With -e, it prints the errors of the server before the table.
            if "error" in output.lower():
                raise Failed(f"{name} rejected a command of redis-benchmark: {output[:500]}")
            row = next(csv.DictReader(io.StringIO(output)))
            rate = float(row["rps"])
            return {"secs": requests / rate, "ops_per_sec": rate, "errors": 0,
                    "p50_us": round(float(row["p50_latency_ms"]) * 1e3),
                    "p99_us": round(float(row["p99_latency_ms"]) * 1e3)}

        # It takes a number of requests instead of a duration. The last run, or a trial, shows how many are needed.
        if tuple(key) not in self.rates:
            requests = clients * pipeline * 100
            self.rates[tuple(key)] = read(run_program(*run(requests)))["ops_per_sec"]
        requests = int(self.rates[tuple(key)] * (secs or self.flags.secs))
        adds = command[0] not in ("GET", "SET")
        before = redis_total(system, counter) if adds else 0
        self.rates[tuple(key)] = self.measure(system, key, run(requests), read)["ops_per_sec"]
        # It may send a few more requests than it counts.
        if adds and redis_total(system, counter) - before < requests:
            raise Failed(f"{name} has answered {requests} commands, but its counters have grown by less")


def redis_total(system: Quorate | Redis, counter: str) -> int:
    """The sum of all counters that redis-benchmark makes of this name."""
    names = (counter.replace(RANDOM, f"{number:012}") for number in range(KEYS))
    return sum(map(int, run_program("redis-cli", "-p", system.redis_port, "MGET", *names).split()))
