"""Measures Quorate, etcd and Redis. `scripts/compare.sh` runs this program; --help describes it."""

import argparse
import os
import re
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import environment
import report
from comparison import Comparison, say
from parts import POINTS, measure_part
from systems import Failed

ROOT = Path(__file__).resolve().parents[2]
TARGET = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target"))

DESCRIPTION = """\
Measures the performance of Quorate, compared with etcd and Redis, on this machine.

Each write is on disk before its reply, in all systems. Only one system has load at a time. Each
round starts all servers with empty disks, and every second round measures in reverse order. The
tables show the medians of all rounds, and the CPU time of all servers for each operation.
"""
EPILOG = """\
parts:
  clients       writes and linearizable reads of three Quorate servers and three etcd members
  tls           writes of both with TLS and authenticated clients, and of Quorate without
  services      batches of 1,000 adds, orders of the exchange, and chat messages
  redis         the Redis port of three Quorate servers, and one Redis server with appendfsync always
  scripts       the Lua script of a rate limiter and plain INCR, by 64 clients on 1,000 keys and on one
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
to build benches/etcd-load; the parts redis and scripts, and --baseline, need redis-server,
redis-cli and redis-benchmark. Without QUORATE_BIN, the path of a binary, the script builds one with
cargo.

Exit codes: 0 done, 1 failed, 2 wrong arguments.
Example: scripts/compare.sh --quick --parts clients,watches
"""

PARTS = ("clients", "tls", "locks", "transactions", "services", "scripts", *POINTS)
WITH_ETCD = {"clients", "tls", *report.COORDINATION}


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
                        help="measure only adds and INCR, of this older Quorate binary and of the current one in turn")
    parser.add_argument("--quick", action="store_true",
                        help="rough results of all parts: one round of 1 s, fewer points")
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
        parser.error("--baseline measures only adds and INCR: leave out --parts and --tls")
    flags.parts = ["baseline"] if flags.baseline else ["tls"] if flags.tls else flags.parts or list(PARTS)
    flags.secs = flags.secs or (1 if flags.quick else 5)
    flags.rounds = flags.rounds or (1 if flags.quick else 3)
    flags.clients = flags.clients or ([1, 64] if flags.quick else [1, 16, 64, 256])
    return flags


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


def find_programs(flags):
    programs = {}
    if "tls" in flags.parts:
        find("openssl", "install it (Debian: apt-get install openssl)")
    if WITH_ETCD & set(flags.parts):
        remedy = "install it (Debian: apt-get install etcd-server), give --etcd PATH"
        programs["etcd"] = find(flags.etcd or "etcd", remedy)
    if {"redis", "scripts", "baseline"} & set(flags.parts):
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
