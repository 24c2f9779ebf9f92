"""Measures Quorate, etcd, NATS and Redis. `scripts/compare.sh` runs this program; --help describes it."""

import argparse
import os
import re
import resource
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import environment
import report
from comparison import Comparison, say
from parts import POINTS, measure_part
from rows import GROUPS, PEERS
from systems import Failed

ROOT = Path(__file__).resolve().parents[2]
TARGET = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target"))

DESCRIPTION = """\
Measures the performance of Quorate, compared with etcd, NATS and Redis, on this machine.

Each write is on disk before its reply, in all systems. Only one system has load at a time. Each
round starts all servers with empty disks, and every second round measures in reverse order. In the
parts overview, tls, scripts and watches, the systems also alternate in turns of 0.5 s. A ratio is
the median of the ratios of all turns or rounds, followed by their quartiles.
"""
EPILOG = """\
parts:
  overview      the main loads beside etcd, NATS, one Redis, and a Redis with two replicas; a user's own
                service beside pipelined INCR; a million counters beside a thousand; and the CPU time of the
                serial thread. A round takes about 4 minutes
  features      each feature through each client and the command line, on a small and a large input, beside etcd,
                our own Redis port, BullMQ or xargs. It prints the worst rows first. A round takes about 2 minutes
  paced         writes at a fixed rate: with distant servers beside etcd, and with a million keys beside etcd
                and NATS. A round takes about 6 minutes
  offered       the latency of Quorate and etcd at rising rates, up to overload
  overload      batches at three times the capacity, from 10,000 connections
  clients       writes and linearizable reads of three Quorate servers and three etcd members
  tls           writes of both with TLS and authenticated clients, and of Quorate without
  services      batches of 1,000 adds, orders of the exchange, and chat messages
  redis         the Redis port of three Quorate servers, and one Redis server with appendfsync always
  scripts       the Lua script of a rate limiter and plain INCR, by 64 clients on 1,000 keys and on one
  locks         lock and unlock in both: 64 clients with a lock each, and 16 with one lock
  transactions  transactions on two keys in both, by 64 clients
  watchers      the delay of 1,000 and 5,000 watchers of one key in both, and other writes meanwhile
  expiry        adds of 64 clients, while the servers remove many keys whose TTLs end together
  watches       adds of 64 clients, while other clients watch counters that do not change
  waiters       the same while other clients wait for a lock, and ten times as many leases exist
  rows          the same with more counters
  sessions      the same with more open sessions
  servers       the same with 3, 5 and 7 servers
  flight        adds of one Rust client with more and more requests in flight

All requests go to the leader or primary. The clients of etcd and NATS share 1 or 8 connections,
whichever is faster. At a fixed rate, those of etcd share 8, and those of NATS 1, as its libraries do.
In the overview, each client of Quorate has its own HTTP/1.1 connection; the
parts clients, locks and transactions also try shared ones, and show the better result.

DIR contains the results: runs.tsv with each run, results.md with the tables, and plots/. After you
have read them, --publish puts those that docs/book/src/performance.md shows into that page.

Needs Linux and Python 3.9, and for the peers:
  - etcd, preferably 3.5 or later; the results say so if it is older
  - nats-server, preferably 2.15 or later. Without it, the rows beside NATS are left out
  - redis-server, redis-cli and redis-benchmark
  - optionally valkey-server, which replaces redis-server where that has replicas
  - for the part features: etcdctl and etcdutl beside etcd, node, npm, and Python 3.10 with pip
  - cargo and protoc, to build the load generators in benches/peer-load
Without QUORATE_BIN, the path of a binary, the script builds one with cargo. The row service and the part
features need a second one, which it builds too, unless OWN_SERVICE_BIN names it.

Exit codes: 0 done, 1 failed, 2 wrong arguments.
Example: scripts/compare.sh --quick --parts overview --rows add,incr
"""

PARTS = ("overview", "features", "paced", "offered", "overload", "clients", "tls", "locks", "transactions", "services", "scripts",
         *POINTS)
# The peer that a part needs. Those of the overview depend on its rows.
PEER_OF_PART = {**dict.fromkeys(("features", "paced", "offered", "clients", "tls", "watchers", *report.COORDINATION), "etcd"),
                "redis": "redis", "scripts": "redis"}


def whole(low, high):
    def parse(text):
        if not re.fullmatch("[0-9]+", text) or not low <= int(text) <= high:
            raise argparse.ArgumentTypeError(f"'{text}' is not a whole number from {low} to {high}")
        return int(text)
    return parse


def numbers(text):
    return [whole(1, 9_999)(word) for word in text.split() or [text]]


def some_of(kind, known):
    def parse(text):
        chosen = text.split(",")
        for name in chosen:
            if name not in known:
                raise argparse.ArgumentTypeError(f"unknown {kind} '{name}'; the {kind}s are {', '.join(known)}")
        return [name for name in known if name in chosen]
    return parse


def read_flags():
    parser = argparse.ArgumentParser("compare.sh", description=DESCRIPTION, epilog=EPILOG, allow_abbrev=False,
                                     formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--secs", type=whole(1, 9_999), metavar="S",
                        help="seconds for which a round measures each load, without the warm-up; large values, a million "
                             "counters and waiters have longer times of their own [default: 2]")
    parser.add_argument("--rounds", type=whole(1, 99), metavar="R", help="number of rounds [default: 3]")
    parser.add_argument("--clients", type=numbers, metavar='"N …"',
                        help='numbers of clients for the part clients [default: "1 16 64 256"]')
    parser.add_argument("--parts", type=some_of("part", PARTS), metavar="PART,…",
                        help="what to measure [default: all parts]")
    parser.add_argument("--rows", type=some_of("row", GROUPS), default=GROUPS, metavar="ROW,…",
                        help=f"rows of the overview [default: {','.join(GROUPS)}]")
    parser.add_argument("--features", type=re.compile, default=re.compile(""), metavar="REGEX",
                        help="rows of the part features, such as 'Node: get' or 'line: jobs' [default: all]")
    parser.add_argument("--tls", action="store_true",
                        help="measure only the part tls, which needs openssl 3")
    parser.add_argument("--baseline", metavar="PATH",
                        help="measure this older Quorate binary in the parts overview and overload, too; --parts is then overview by default")
    parser.add_argument("--quick", action="store_true",
                        help="rough results: one round, fewer points")
    parser.add_argument("--etcd", metavar="PATH", help="etcd binary [default: the newest in the PATH]")
    parser.add_argument("--dir", type=Path, default=TARGET / "compare", metavar="DIR",
                        help="directory for the servers' data and the results, which must be on a disk "
                             "[default: target/compare]")
    parser.add_argument("--publish", action="store_true",
                        help="measure nothing; put the results in DIR into the book")
    flags = parser.parse_args()
    if flags.tls and flags.parts:
        parser.error("--tls is short for --parts tls: give only one of them")
    if flags.baseline and (flags.tls or not {"overview", "overload"} & set(flags.parts or PARTS)):
        parser.error("--baseline needs the part overview or overload")
    flags.parts = flags.parts or (["overview"] if flags.baseline else ["tls"] if flags.tls else list(PARTS))
    flags.secs = flags.secs or 2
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


def build_peer_load():
    """Returns the paths of the load generators, by name."""
    target, manifest = TARGET / "peer-load", ROOT / "benches/peer-load/Cargo.toml"
    names = ("etcd-features", "etcd-load", "nats-load", "overload", "redis-load", "watch-load")
    binaries = {name: target / "release" / name for name in names}
    find("cargo", "it builds the load generators for the peers; install Rust (https://rustup.rs)")
    if not binaries["etcd-load"].exists() and "PROTOC" not in os.environ:
        find("protoc", "benches/peer-load needs it; install it (Debian: apt-get install protobuf-compiler libprotobuf-dev)")
    say("Building benches/peer-load")
    command = ["cargo", "build", "--release", "--locked", "--quiet", "--manifest-path", manifest]
    if subprocess.run(command, env={**os.environ, "CARGO_TARGET_DIR": str(target)}, check=False).returncode:
        raise Failed(f"cargo failed to build {manifest.parent}; see its message above")
    return binaries


def build_own_service() -> Path:
    say("Building benches/own-service")
    # With both packages, the libraries have the features of the program, and are not built again.
    command = ["cargo", "build", "--release", "--locked", "--quiet", "-p", "quorate", "-p", "own-service", "--bin", "own-service"]
    if subprocess.run(command, cwd=ROOT, check=False).returncode:
        raise Failed("cargo failed to build benches/own-service; see its message above")
    return TARGET / "release/own-service"


def install_libraries() -> Path:
    """Builds our clients, and installs those of the peers. Returns the directory of the latter."""
    directory = (TARGET / "features").resolve()
    script = 'source scripts/lib/tools.sh; source scripts/lib/peers.sh; install_peers features "$1"'
    subprocess.run(["bash", "-c", script, "compare.sh", directory], cwd=ROOT, stdout=sys.stderr, check=False)
    if not directory.exists():
        raise Failed("cannot install the libraries in benches/features; see the message above")
    return directory


def find_programs(flags):
    programs, peers = {}, {PEER_OF_PART.get(part) for part in flags.parts}
    if "overview" in flags.parts:
        peers |= {PEERS.get(group) for group in flags.rows}
    if "features" in flags.parts:
        # Its Rust client is in the program with the service tickets, and BullMQ needs Redis.
        peers |= {"pipelined"}
        programs["libraries"] = install_libraries()
    if "tls" in flags.parts:
        find("openssl", "install it (Debian: apt-get install openssl)")
    if "etcd" in peers:
        remedy = "install it (Debian: apt-get install etcd-server), give --etcd PATH"
        programs["etcd"] = find(flags.etcd or environment.newest_etcd() or "etcd", remedy)
        if environment.etcd_version(programs["etcd"]) < environment.FAIR_ETCD:
            say(f"compare.sh: {environment.OLD_ETCD}")
    if "nats" in peers or "paced" in flags.parts:
        if nats := shutil.which("nats-server"):
            programs["nats"] = nats
        else:
            say("compare.sh: nats-server is not in the PATH, so the rows beside NATS are left out")
            flags.rows = [group for group in flags.rows if group != "nats"]
    if peers & {"redis", "replicated", "pipelined"}:
        remedy = "install it (Debian: apt-get install redis)"
        programs["redis"] = find("redis-server", remedy)
        programs["replicated"] = shutil.which("valkey-server") or programs["redis"]
        for program in ("redis-cli", "redis-benchmark"):
            find(program, remedy)
    if flags.baseline:
        programs["baseline"] = shutil.which(flags.baseline)
        if not programs["baseline"]:
            raise Failed(f"--baseline {flags.baseline} is not a program: give the path of a Quorate binary")
    programs["quorate"] = build_quorate()
    if "pipelined" in peers:
        programs["own-service"] = os.environ.get("OWN_SERVICE_BIN") or build_own_service()
    if peers & {"etcd", "nats", "redis", "replicated"} or "overload" in flags.parts:
        programs.update(build_peer_load())
    return programs


def compare(flags):
    flags.dir.mkdir(parents=True, exist_ok=True)
    flags.dir = flags.dir.resolve()
    environment.check_disk(flags.dir)
    programs = find_programs(flags)
    rows = f"--rows {','.join(flags.rows)} " * (tuple(flags.rows) != GROUPS)
    more = "--baseline OLD_BINARY " * bool(flags.baseline) + "--quick " * flags.quick
    setting = report.Setting(f"{rows}{more}--rounds {flags.rounds} --secs {flags.secs}",
                             environment.describe_machine(flags.dir), environment.describe_systems(programs))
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
            report.write(report.Results(comparison.runs), setting, flags.dir)
    print((flags.dir / "results.md").read_text(encoding="utf-8"))
    say(f"The results are in {flags.dir}: results.md, plots/ and runs.tsv.")


def main():
    flags = read_flags()
    # The default action would leave the servers running.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    # The part overload has more connections than the usual limit of open files allows.
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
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
