"""Measures Quorate, etcd and Redis. `scripts/compare.sh` runs this program; --help describes it."""

import argparse
import csv
import io
import json
import os
import re
import resource
import shutil
import signal
import subprocess
import sys
import time
from pathlib import Path

import environment
import report
from systems import EXPIRY_TIMEOUT, Etcd, Failed, Quorate, Redis, clean_environment, cpu_rate
from systems import run as run_program

ROOT = Path(__file__).resolve().parents[2]
TARGET = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target"))
WARMUP = 1
# The time that `quorate bench` gets to connect before its warm-up.
CONNECT_SECS = 0.05
KEYS = 1_000
COUNTER = "counter:__rand_int__"
# From this number of clients on, both systems are also measured with shared connections: Quorate with
# this number of them to each server.
MANY, SHARED = 8, 4

DESCRIPTION = """\
Measures the performance of Quorate, compared with etcd and Redis, on this machine.

Each write is on disk before its reply, in all systems. Only one system runs at a time. Each round
starts all servers with empty disks, and every second round measures in reverse order. The tables
show the medians of all rounds, and the CPU time of all servers for each operation.
"""
EPILOG = """\
parts:
  clients       writes and linearizable reads of three Quorate servers and three etcd members
  tls           writes of both with TLS and authenticated clients, and of Quorate without
  services      batches of 1,000 adds, orders of the exchange, and chat messages
  redis         the Redis port of three Quorate servers, and one Redis server with appendfsync always
  locks         lock and unlock in both: 64 clients with a lock each, and 16 with one lock
  transactions  transactions on two keys in both, by 64 clients
  expiry        adds of 64 clients, while the servers remove many keys whose TTLs end together
  watches       adds of 64 clients, while other clients watch counters that do not change
  waiters       the same while other clients wait for a lock, and ten times as many leases exist
  rows          the same with more counters
  sessions      the same with more open sessions
  servers       the same with 3, 5 and 7 servers
  flight        adds of one Rust client with more and more requests in flight

etcd runs under favourable conditions: all requests go to its leader. The clients of both systems
share one or more HTTP/2 connections, or each has its own; the table shows the better result.

DIR contains the results: runs.tsv with each run, results.md with the tables, and plots/. After you
have read them, --publish puts the tables and plots into docs/book/src/performance.md.

Needs Linux and Python 3.9. The parts clients, tls, locks and transactions need etcd, and protoc
to build benches/etcd-load; the part redis needs redis-server, redis-cli and redis-benchmark.
Without QUORATE_BIN, the path of a binary, the script builds one with cargo.

Exit codes: 0 done, 1 failed, 2 wrong arguments.
Example: scripts/compare.sh --quick --parts clients,watches
"""

# How often a measurement is tried if the machine is suspended meanwhile.
ATTEMPTS = 3
# For each part: the points to measure, and those of --quick.
POINTS = {
    "redis": ((1, 64, 256), (1, 64)),
    "expiry": ((1_000_000,), (100_000,)),
    "watches": ((0, 1, 100, 1_000, 10_000), (0, 1_000, 10_000)),
    "waiters": ((10_000,), (1_000,)),
    "rows": ((1_000, 100_000, 1_000_000), (1_000, 100_000)),
    "sessions": ((0, 1_000, 10_000, 50_000), (0, 10_000)),
    "servers": ((3, 5, 7), (3, 5, 7)),
    "flight": ((1, 16, 64, 256, 900), (1, 64, 900)),
}
PARTS = ("clients", "tls", "locks", "transactions", "services", *POINTS)
WITH_ETCD = {"clients", "tls", *report.COORDINATION}
# The servers write their tables to disk every few seconds. With many rows, this is a large part of
# the work, so the measurement has to cover it.
ROWS_FACTOR = 4
# The TTL of a waiter's lease. The measurement has to cover it, because it sets the time of renewals and polls.
TTL_SECS = 10
# The expected number of keys with a TTL that the servers create in a second.
FILL_RATE = 35_000


def whole(low, high):
    def parse(text):
        if not re.fullmatch("[0-9]+", text) or not low <= int(text) <= high:
            raise argparse.ArgumentTypeError(f"'{text}' is not a whole number from {low} to {high}")
        return int(text)
    return parse


def numbers(text):
    return [whole(1, 9_999)(word) for word in text.split() or [text]]


def parts(text):
    chosen = text.split(",")
    for part in chosen:
        if part not in PARTS:
            raise argparse.ArgumentTypeError(f"unknown part '{part}'; the parts are {', '.join(PARTS)}")
    return [part for part in PARTS if part in chosen]


def read_flags():
    parser = argparse.ArgumentParser("compare.sh", description=DESCRIPTION, epilog=EPILOG, allow_abbrev=False,
                                     formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--secs", type=whole(1, 9_999), metavar="S",
                        help="duration of each measurement in seconds, without the warm-up [default: 5]")
    parser.add_argument("--rounds", type=whole(1, 99), metavar="R", help="number of rounds [default: 3]")
    parser.add_argument("--clients", type=numbers, metavar='"N …"',
                        help='numbers of clients for the part clients [default: "1 16 64 256"]')
    parser.add_argument("--parts", type=parts, metavar="PART,…",
                        help="what to measure [default: all parts]")
    parser.add_argument("--tls", action="store_true",
                        help="measure only the part tls, which needs openssl 3")
    parser.add_argument("--baseline", metavar="PATH",
                        help="measure only adds, of this older Quorate binary and of the current one in turn")
    parser.add_argument("--quick", action="store_true",
                        help="rough results of all parts within five minutes: one round of 1 s, fewer points")
    parser.add_argument("--etcd", metavar="PATH", help="etcd binary [default: the one in the PATH]")
    parser.add_argument("--dir", type=Path, default=TARGET / "compare", metavar="DIR",
                        help="directory for the servers' data and the results, which must be on a disk "
                             "[default: target/compare]")
    parser.add_argument("--publish", action="store_true",
                        help="measure nothing; put the results in DIR into the book")
    flags = parser.parse_args()
    if flags.tls and flags.parts:
        parser.error("--tls is short for --parts tls: give only one of them")
    if flags.baseline and (flags.tls or flags.parts):
        parser.error("--baseline measures only adds: leave out --parts and --tls")
    flags.parts = ["baseline"] if flags.baseline else ["tls"] if flags.tls else flags.parts or list(PARTS)
    flags.secs = flags.secs or (1 if flags.quick else 5)
    flags.rounds = flags.rounds or (1 if flags.quick else 3)
    flags.clients = flags.clients or ([1, 64] if flags.quick else [1, 16, 64, 256])
    return flags


def say(text):
    print(text, file=sys.stderr, flush=True)


def find(program, remedy):
    path = shutil.which(program)
    if not path:
        raise Failed(f"{program} is not in the PATH: {remedy}, or choose other parts with --parts")
    return path


def build_quorate():
    library = ROOT / "scripts/lib/process.sh"
    script = 'set -euo pipefail; source "$1"; build_quorate; realpath -- "$BIN"'
    command = ["bash", "-c", script, "compare.sh", library]
    built = subprocess.run(command, stdout=subprocess.PIPE, text=True, check=False)
    if built.returncode:
        sys.exit(1)
    return built.stdout.strip()


def build_etcd_load():
    target, manifest = TARGET / "etcd-load", ROOT / "benches/etcd-load/Cargo.toml"
    binary = target / "release/etcd-load"
    find("cargo", "it builds the load generator for etcd; install Rust (https://rustup.rs)")
    if not binary.exists() and "PROTOC" not in os.environ:
        find("protoc", "benches/etcd-load needs it; install it (Debian: apt-get install protobuf-compiler libprotobuf-dev)")
    say("Building benches/etcd-load")
    command = ["cargo", "build", "--release", "--locked", "--quiet", "--manifest-path", manifest]
    if subprocess.run(command, env={**os.environ, "CARGO_TARGET_DIR": str(target)}, check=False).returncode:
        raise Failed(f"cargo failed to build {manifest.parent}; see its message above")
    return binary


def read_json(output):
    result = json.loads(output)
    return {name: result[name] for name in ("secs", "ops_per_sec", "p50_us", "p99_us", "p999_us", "errors")}


class Comparison:
    """Runs the measurements, and collects their results."""

    def __init__(self, flags, programs):
        self.flags, self.programs = flags, programs
        self.round, self.runs = 0, []

    def in_turn(self, items):
        """The items, in reverse order in every second round."""
        return list(items) if self.round % 2 else list(items)[::-1]

    def points(self, part):
        return self.in_turn(POINTS[part][self.flags.quick])

    def quorate(self, servers=3, tls=False, program="quorate"):
        return Quorate(self.flags.dir / "quorate", self.programs[program], servers, tls)

    def etcd(self, tls=False):
        return Etcd(self.flags.dir / "etcd", self.programs["etcd"], tls)

    def redis(self):
        return Redis(self.flags.dir / "redis", self.programs["redis-server"])

    def measure(self, system, key, command, read=read_json):
        """Runs a load generator, and records its result under this key (see report.KEY)."""
        for _ in range(ATTEMPTS):
            result = self.run_load(system, command, read)
            if result:
                self.record({**dict(zip(report.KEY, key)), "round": self.round, **result})
                return
            say("  the machine was suspended; measuring again")
        raise Failed(f"the machine was suspended during each of {ATTEMPTS} measurements")

    @staticmethod
    def run_load(system, command, read):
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
            output, errors = load.stdout.read(), load.stderr.read()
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

    def record(self, run):
        self.runs.append(run)
        line = "\t".join(str(run.get(column, "")) for column in report.COLUMNS)
        with open(self.flags.dir / "runs.tsv", "a", encoding="utf-8") as file:
            file.write(line + "\n")
        say("  " + line.replace("\t", " "))

    def bench(self, cluster, key, secs=None, **flags):
        """Measures with `quorate bench`."""
        self.measure(cluster, ("quorate", *key), self.bench_command(cluster, secs, **flags))

    def bench_command(self, cluster, secs, **flags):
        command = [self.programs["quorate"], "bench", "--json", "--servers", cluster.urls, "--warmup", WARMUP,
                   "--secs", secs or self.flags.secs, *cluster.client_flags]
        for flag, value in flags.items():
            command += [f"--{flag.replace('_', '-')}"] + ([] if value is True else [value])
        return [str(word) for word in command]

    def bench_expiry(self, cluster, keys, begin, last):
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

    def etcd_load(self, cluster, part, op, clients, keys=KEYS):
        """Measures with benches/etcd-load, once for each number of connections."""
        for connections in (1, 8) if clients >= MANY else (1,):
            command = [self.programs["etcd-load"], "--endpoints", cluster.urls, "--target", "leader", "--keys", keys,
                       "--conns", connections, "--clients", clients, "--warmup", WARMUP, "--secs", self.flags.secs,
                       "--op", op, *cluster.client_flags]
            self.measure(cluster, ("etcd", part, op, clients, f"{connections}-conn"), command)

    def quorate_load(self, cluster, part, op, clients, keys=KEYS):
        """The same for Quorate: with a connection for each client, and with shared ones."""
        flags = {"clients": clients, "op": op, "keys": keys}
        self.bench(cluster, (part, op, clients, ""), **flags)
        if clients >= MANY:
            self.bench(cluster, (part, op, clients, f"{SHARED}-conn"), connections=SHARED, **flags)

    def redis_benchmark(self, system, name, command, clients, pipeline):
        """Measures with `redis-benchmark`, in which each client sends `pipeline` commands at once."""
        def run(requests):
            return ["redis-benchmark", "-p", system.redis_port, "-c", clients, "-P", pipeline, "-r", KEYS,
                    "-n", requests, "-e", "--precision", 3, "--csv", *command]

        def read(output):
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
        requests = int(read(warmup.stdout)["ops_per_sec"] * self.flags.secs)
        key = (name, "redis", command[0], clients, f"P{pipeline}")
        before = redis_total(system)
        self.measure(system, key, run(requests), read)
        # It may send a few more requests than it counts.
        if command[0] == "INCR" and redis_total(system) - before < requests:
            raise Failed(f"{name} has answered {requests} INCR commands, but its counters have grown by less")


def redis_total(system):
    """The sum of all counters that redis-benchmark uses."""
    values = run_program("redis-cli", "-p", system.redis_port, "MGET", *(f"counter:{key:012}" for key in range(KEYS)))
    return sum(map(int, values.split()))


def measure_clients(comparison):
    def quorate():
        with comparison.quorate() as cluster:
            for op in ("add", "get"):
                for clients in comparison.flags.clients:
                    comparison.quorate_load(cluster, "clients", op, clients)

    def etcd():
        with comparison.etcd() as cluster:
            for op in ("put", "get"):
                for clients in comparison.flags.clients:
                    comparison.etcd_load(cluster, "clients", op, clients)

    for system in comparison.in_turn((etcd, quorate)):
        system()


def measure_tls(comparison):
    for system in comparison.in_turn(("etcd", "secured", "plain")):
        with comparison.etcd(tls=True) if system == "etcd" else comparison.quorate(tls=system == "secured") as cluster:
            for clients in (1, 64):
                if system == "etcd":
                    comparison.etcd_load(cluster, "tls", "put", clients)
                else:
                    comparison.bench(cluster, ("tls", "add", clients, system), clients=clients)


def measure_coordination(comparison, part):
    """Starts fresh servers for each case, because etcd keeps the keys of earlier locks in its index."""
    for case in report.COORDINATION[part].cases:
        for system in comparison.in_turn(("etcd", "quorate")):
            with getattr(comparison, system)() as cluster:
                load = comparison.etcd_load if system == "etcd" else comparison.quorate_load
                for op in report.ETCD_OPS[case.op] if system == "etcd" else [case.op]:
                    load(cluster, part, op, case.clients, case.keys)


def measure_expiry(comparison):
    """All keys must exist before the first TTL ends. If they do not, tries again with longer TTLs."""
    for keys in comparison.points("expiry"):
        for attempt in range(ATTEMPTS):
            with comparison.quorate() as cluster:
                end = time.monotonic() + 3 ** attempt * (keys / FILL_RATE + 2 * WARMUP)
                last = cluster.fill_expiring(keys, end)
                if time.monotonic() + WARMUP + CONNECT_SECS < end:
                    comparison.bench_expiry(cluster, keys, end, last)
                    break
            say("  the TTLs ended before all keys existed")
        else:
            raise Failed(f"the servers are too slow to create {keys:,} keys: use a release build, or --quick")


def measure_waiters(comparison):
    secs = comparison.flags.secs if comparison.flags.quick else max(comparison.flags.secs, TTL_SECS)
    for waiters in comparison.points("waiters"):
        cases = {"none": {}, "shared": {"waiters": waiters}, "own": {"waiters": waiters, "own_leases": True}}
        for case, flags in comparison.in_turn(cases.items()):
            with comparison.quorate() as cluster:
                cluster.create_leases(report.LEASES_PER_WAITER * flags.get("waiters", 0))
                comparison.bench(cluster, ("waiters", "add", waiters, case), secs, clients=64, **flags)


def measure_baseline(comparison):
    for program in comparison.in_turn(("baseline", "quorate")):
        with comparison.quorate(program=program) as cluster:
            for batch in (1, 1_000):
                comparison.bench(cluster, ("baseline", "add", batch, program), clients=64, batch=batch)


def measure_services(comparison):
    with comparison.quorate() as cluster:
        comparison.bench(cluster, ("services", "batch", 64, ""), clients=64, batch=1_000)
        for op in ("order", "say"):
            comparison.bench(cluster, ("services", op, 64, ""), clients=64, op=op)


def measure_redis(comparison):
    for name in comparison.in_turn(("redis", "quorate")):
        with getattr(comparison, name)() as system:
            for pipeline in (1, 16):
                for clients in POINTS["redis"][comparison.flags.quick]:
                    for command in (["INCR", COUNTER], ["GET", COUNTER]):
                        comparison.redis_benchmark(system, name, command, clients, pipeline)


def measure_curve(comparison, part):
    """Measures adds, with fresh servers for each point of the curve."""
    for point in comparison.points(part):
        with comparison.quorate(point if part == "servers" else 3) as cluster:
            flags, secs = {"clients": 64}, comparison.flags.secs
            if part == "watches" and point:
                flags["watches"] = point
            elif part == "rows":
                cluster.fill(point)
                flags["keys"], secs = point, secs * ROWS_FACTOR
            elif part == "sessions":
                cluster.open_sessions(point)
            elif part == "flight":
                flags = {"clients": point, "one_client": True}
            comparison.bench(cluster, (part, "add", point, ""), secs, **flags)


def measure_part(comparison, part):
    comparisons = {"clients": measure_clients, "tls": measure_tls, "services": measure_services, "redis": measure_redis,
                   "expiry": measure_expiry, "waiters": measure_waiters, "baseline": measure_baseline}
    if part in comparisons:
        comparisons[part](comparison)
    elif part in report.COORDINATION:
        measure_coordination(comparison, part)
    else:
        measure_curve(comparison, part)


def find_programs(flags):
    programs = {}
    if "tls" in flags.parts:
        find("openssl", "install it (Debian: apt-get install openssl)")
    if WITH_ETCD & set(flags.parts):
        remedy = "install it (Debian: apt-get install etcd-server), give --etcd PATH"
        programs["etcd"] = find(flags.etcd or "etcd", remedy)
    if "redis" in flags.parts:
        for program in ("redis-server", "redis-cli", "redis-benchmark"):
            programs[program] = find(program, "install it (Debian: apt-get install redis)")
    if flags.baseline:
        programs["baseline"] = shutil.which(flags.baseline)
        if not programs["baseline"]:
            raise Failed(f"--baseline {flags.baseline} is not a program: give the path of a Quorate binary")
    programs["quorate"] = build_quorate()
    if "etcd" in programs:
        programs["etcd-load"] = build_etcd_load()
    return programs


def compare(flags):
    flags.dir.mkdir(parents=True, exist_ok=True)
    flags.dir = flags.dir.resolve()
    environment.check_disk(flags.dir)
    programs = find_programs(flags)
    described = environment.describe(flags.dir, programs)
    (flags.dir / "runs.tsv").write_text("\t".join(report.COLUMNS) + "\n", encoding="utf-8")
    comparison = Comparison(flags, programs)
    for number in range(1, flags.rounds + 1):
        comparison.round = number
        say(f"round {number} of {flags.rounds}: {', '.join(report.COLUMNS)}")
        sync = environment.sync_us(flags.dir)
        comparison.record(dict(zip(report.KEY, report.SYNC), round=number, p50_us=sync))
        for part in comparison.in_turn(flags.parts):
            measure_part(comparison, part)
            # An interrupted comparison has results, too.
            report.write(report.Results(comparison.runs), described, flags.secs, flags.dir)
    print((flags.dir / "results.md").read_text(encoding="utf-8"))
    say(f"The results are in {flags.dir}: results.md, plots/ and runs.tsv.")


def main():
    flags = read_flags()
    # The default action would leave the servers running.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    try:
        if flags.publish:
            report.publish(flags.dir, ROOT / "docs/book/src")
        else:
            compare(flags)
    except Failed as error:
        sys.exit(f"compare.sh: {error}")
    except KeyboardInterrupt:
        sys.exit(130)


main()
