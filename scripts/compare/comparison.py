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
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from typing import Any, TypeVar

import report
from systems import BASELINE_PORT, EXPIRY_TIMEOUT, Etcd, Failed, Quorate, Redis, System, clean_environment, cpu_rate
from systems import run as run_program

WARMUP = 1
# The time that `quorate bench` gets to connect before its warm-up.
CONNECT_SECS = 0.05
KEYS = 1_000
# redis-benchmark replaces this with the number of a key.
RANDOM = "__rand_int__"
# From this number of clients on, both systems are also measured with shared connections: Quorate with
# this number of them to each server.
MANY, SHARED = 8, 4
# How often a measurement is tried if the machine is suspended meanwhile.
ATTEMPTS = 3

T = TypeVar("T")
# The values of a measurement, by the names in report.COLUMNS.
Result = dict[str, float]
# Turns the output of a load generator into its result.
Reader = Callable[[str], Result]


def say(text: str) -> None:
    print(text, file=sys.stderr, flush=True)


def read_json(output: str) -> Result:
    result = json.loads(output)
    return {name: result[name] for name in ("secs", "ops_per_sec", "p50_us", "p99_us", "p999_us", "errors")}


class Comparison:
    """Runs the measurements, and collects their results."""

    def __init__(self, flags: argparse.Namespace, programs: dict[str, str | Path]) -> None:
        self.flags, self.programs = flags, programs
        self.round = 0
        self.runs: list[dict[str, object]] = []

    def in_turn(self, items: Iterable[T]) -> list[T]:
        """The items, in reverse order in every second round."""
        return list(items) if self.round % 2 else list(items)[::-1]

    def quorate(self, servers: int = 3, tls: bool = False) -> Quorate:
        return Quorate(self.flags.dir / "quorate", self.programs["quorate"], servers, tls)

    def baseline(self) -> Quorate:
        return Quorate(self.flags.dir / "baseline", self.programs["baseline"], 3, port=BASELINE_PORT)

    def etcd(self, tls: bool = False) -> Etcd:
        return Etcd(self.flags.dir / "etcd", self.programs["etcd"], tls)

    def redis(self) -> Redis:
        return Redis(self.flags.dir / "redis", self.programs["redis-server"])

    def measure(self, system: System, key: Sequence[object], command: Sequence[object],
                read: Reader = read_json) -> None:
        """Runs a load generator, and records its result under this key (see report.KEY)."""
        for _ in range(ATTEMPTS):
            result = self.run_load(system, command, read)
            if result:
                self.record({**dict(zip(report.KEY, key)), "round": self.round, **result})
                return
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
                    samples.append((time.monotonic(), system.cpu_secs()))
                    time.sleep(0.02)
            except BaseException:
                load.kill()
                raise
            output, errors = load.communicate()
        system.check()
        if load.returncode:
            raise Failed(f"the load generator failed: {' '.join(map(str, command))}\n{errors or output}")
        after, result = resource.getrusage(resource.RUSAGE_CHILDREN), read(output)
        rate = cpu_rate(samples, result["secs"])
        if rate is None:
            return None
        used = after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime
        result["cpu_us"] = round(rate / result["ops_per_sec"] * 1e6, 3)
        result["load_cores"] = round(used / (time.monotonic() - begun), 2)
        return result

    def record(self, run: dict[str, object]) -> None:
        self.runs.append(run)
        line = "\t".join(str(run.get(column, "")) for column in report.COLUMNS)
        with open(self.flags.dir / "runs.tsv", "a", encoding="utf-8") as file:
            file.write(line + "\n")
        say("  " + line.replace("\t", " "))

    def bench(self, cluster: Quorate, key: Sequence[object], secs: int | None = None, **flags: Any) -> None:
        """Measures with `quorate bench`."""
        self.measure(cluster, ("quorate", *key), self.bench_command(cluster, secs, **flags))

    def bench_command(self, cluster: Quorate, secs: int | None, warmup: float = WARMUP, **flags: object) -> list[str]:
        command = [self.programs["quorate"], "bench", "--json", "--servers", cluster.urls, "--warmup", warmup,
                   "--secs", secs or self.flags.secs, *cluster.client_flags]
        for flag, value in flags.items():
            command += [f"--{flag.replace('_', '-')}"] + ([] if value is True else [value])
        return [str(word) for word in command]

    def bench_expiry(self, cluster: Quorate, keys: int, begin: float, last: str) -> None:
        """Measures adds of 64 clients from the monotonic time `begin` until the counter `last` is removed."""
        time.sleep(max(0, begin - time.monotonic() - WARMUP - CONNECT_SECS))
        command = self.bench_command(cluster, 2 * EXPIRY_TIMEOUT, clients=64)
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

    def etcd_load(self, cluster: Etcd, part: str, op: str, clients: int, keys: int = KEYS) -> None:
        """Measures with benches/etcd-load, once for each number of connections."""
        for connections in (1, 8) if clients >= MANY else (1,):
            command = [self.programs["etcd-load"], "--endpoints", cluster.urls, "--target", "leader", "--keys", keys,
                       "--conns", connections, "--clients", clients, "--warmup", WARMUP, "--secs", self.flags.secs,
                       "--op", op, *cluster.client_flags]
            self.measure(cluster, ("etcd", part, op, clients, f"{connections}-conn"), command)

    def quorate_load(self, cluster: Quorate, part: str, op: str, clients: int, keys: int = KEYS) -> None:
        """The same for Quorate: with a connection for each client, and with shared ones."""
        flags: dict[str, Any] = {"clients": clients, "op": op, "keys": keys}
        self.bench(cluster, (part, op, clients, ""), **flags)
        if clients >= MANY:
            self.bench(cluster, (part, op, clients, f"{SHARED}-conn"), connections=SHARED, **flags)

    def redis_benchmark(self, system: Quorate | Redis, key: Sequence[object], command: list[str], clients: int,
                        pipeline: int = 1, keys: int = KEYS, secs: int | None = None) -> None:
        """Measures with `redis-benchmark`, in which each client sends `pipeline` commands at once. Each
        command but GET must add 1 to the key that ends with RANDOM."""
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

        # It takes a number of requests instead of a duration. The warm-up shows how many are needed.
        requests = clients * pipeline * 200
        warmup = subprocess.run([str(word) for word in run(requests)], capture_output=True, text=True, check=False)
        if warmup.returncode:
            raise Failed(f"redis-benchmark failed: {warmup.stderr or warmup.stdout}")
        requests = int(read(warmup.stdout)["ops_per_sec"] * (secs or self.flags.secs))
        before = redis_total(system, counter)
        self.measure(system, key, run(requests), read)
        # It may send a few more requests than it counts.
        if command[0] != "GET" and redis_total(system, counter) - before < requests:
            raise Failed(f"{name} has answered {requests} commands, but its counters have grown by less")


def redis_total(system: Quorate | Redis, counter: str) -> int:
    """The sum of all counters that redis-benchmark makes of this name."""
    names = (counter.replace(RANDOM, f"{number:012}") for number in range(KEYS))
    return sum(map(int, run_program("redis-cli", "-p", system.redis_port, "MGET", *names).split()))
