"""Measures how fast one worker process does empty jobs. `scripts/soak/queues.sh` runs this program.

Quorate has three servers, and the peers have one Redis that syncs each write. Each turn fills a new queue with
the backlog, and starts the worker. It counts the jobs that leave the queue in 3 s, after a twentieth of them
or 2,000 have left. A turn ends earlier if the queue runs low. Every second round measures in reverse order.
"""

import argparse
import json
import statistics
import subprocess
import sys
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

from systems import REDIS_PORT, Failed, Quorate, Redis, System, run

PROGRAMS = Path(__file__).resolve().parents[2] / "benches/queues"
NODE = ["node", str(PROGRAMS / "worker.js")]
PYTHON = [sys.executable, "-B", str(PROGRAMS / "worker.py")]
SECONDS = 3
WARM_UP = 2_000
POLL = 0.1
# Each of our workers, and the peers with the fastest of which it is compared.
PAIRS = {"Node": ["BullMQ"], "Python, asyncio": ["Celery, solo", "Celery, threads"]}
PAIRS["Python, threads"] = PAIRS["Python, asyncio"]


def drain(system: System, worker: list[str], waiting: Callable[[], int]) -> float:
    """Returns the jobs per second."""
    backlog = waiting()
    system.launch("worker", *worker)
    system.wait_until("the worker has not begun", lambda: waiting() <= backlog - min(WARM_UP, backlog // 20))
    first, begun = waiting(), time.monotonic()
    while True:
        time.sleep(POLL)
        left, elapsed = waiting(), time.monotonic() - begun
        if elapsed >= SECONDS or left < backlog // 5:
            system.check()
            system.processes["worker"].kill()
            return (first - left) / elapsed


def fill(cluster: Quorate, backlog: int) -> None:
    cluster.run_all(backlog, lambda _: {"jobs": {"submit": {"queue": "bench", "payload": ""}}})


def jobs(cluster: Quorate, port: int) -> dict[str, int]:
    """The number of jobs in each state, as the server with this HTTP port reports it."""
    return dict(json.loads(cluster.get(port, "/v1/jobs/queues")[1])["queues"][0]["jobs"])


def ours(flags: argparse.Namespace, backlog: int, worker: list[str]) -> float:
    with Quorate(flags.dir / "quorate", flags.binary, 3) as cluster:
        fill(cluster, backlog)
        port = cluster.http(cluster.primary())
        return drain(cluster, [*worker, cluster.urls], lambda: jobs(cluster, port)["ready"])


def theirs(flags: argparse.Namespace, backlog: int, filler: list[str], worker: list[str], key: str) -> float:
    with Redis(flags.dir / "redis", "redis-server", 0) as redis:
        subprocess.run([*filler, str(REDIS_PORT), str(backlog)], check=True)
        return drain(redis, worker, lambda: int(run("redis-cli", "-p", REDIS_PORT, "LLEN", key)))


def measure(flags: argparse.Namespace, backlog: int) -> dict[str, list[float]]:
    port, our, their = str(REDIS_PORT), partial(ours, flags, backlog), partial(theirs, flags, backlog)
    turns = {
        "BullMQ": partial(their, [*NODE, "fill-bullmq"], [*NODE, "bullmq", port], "bull:bench:wait"),
        "Node": partial(our, [*NODE, "quorate"]),
        "Celery, solo": partial(their, [*PYTHON, "fill-celery"], [*PYTHON, "celery", port, "solo"], "celery"),
        "Python, asyncio": partial(our, [*PYTHON, "asyncio"]),
        "Celery, threads": partial(their, [*PYTHON, "fill-celery"], [*PYTHON, "celery", port, "threads"], "celery"),
        "Python, threads": partial(our, [*PYTHON, "threads"]),
    }
    rates: dict[str, list[float]] = {name: [] for name in turns}
    for number in range(flags.rounds):
        for name in reversed(turns) if number % 2 else turns:
            rates[name].append(turns[name]())
            print(f"backlog {backlog}, {name}: {rates[name][-1]:.0f} jobs/s", file=sys.stderr, flush=True)
    return rates


def main() -> None:
    parser = argparse.ArgumentParser("queues.sh", description=__doc__)
    parser.add_argument("--binary", required=True, help=argparse.SUPPRESS)
    parser.add_argument("--dir", type=Path, required=True, help=argparse.SUPPRESS)
    parser.add_argument("--rounds", type=int, choices=range(1, 100), metavar="N", default=3)
    parser.add_argument("--backlogs", type=lambda text: [int(n) for n in text.split(",")], default=[30_000, 500_000])
    flags = parser.parse_args()
    rows = ["| backlog | worker | jobs per second | peer | its jobs per second | ratio (range) |", "|---:|---|---:|---|---:|---:|"]
    for backlog in flags.backlogs:
        rates = measure(flags, backlog)
        medians = {name: statistics.median(values) for name, values in rates.items()}
        for name, peers in PAIRS.items():
            peer = max(peers, key=medians.__getitem__)
            ratios = [our / their for our, their in zip(rates[name], rates[peer])]
            ratio = f"**{statistics.median(ratios):.1f}x** ({min(ratios):.1f}–{max(ratios):.1f})"
            rows.append(f"| {backlog:,} | {name} | {medians[name]:,.0f} | {peer} | {medians[peer]:,.0f} | {ratio} |")
    print("\n".join(rows))


if __name__ == "__main__":
    try:
        main()
    except Failed as error:
        sys.exit(f"queues.sh: {error}")
