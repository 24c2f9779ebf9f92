"""Measures the servers' CPU time and memory while jobs pass a long queue. `scripts/soak/backlog.sh` runs this.

Each job of a Node worker submits another one, so the backlog keeps its size. Before that load, as many
clients add to counters as the worker has jobs at a time. Their CPU time is the reference.
"""

import argparse
import json
import statistics
import subprocess
import sys
import time
from pathlib import Path

from queues import NODE, fill, jobs
from systems import Failed, Quorate

CONCURRENCY = 64
ADD_SECS = 10
# The limit of both flags.
LARGEST = 1_000_000


def positive(text: str) -> int:
    if not 1 <= int(text) <= LARGEST:
        raise argparse.ArgumentTypeError(f"{text} is not from 1 to {LARGEST:,}")
    return int(text)


def cpu_per_add(cluster: Quorate) -> float:
    cluster.settle()
    before = cluster.cpu_secs()
    result = cluster.ask("bench", "--clients", CONCURRENCY, "--secs", ADD_SECS, "--warmup", 0, "--json")
    return float((cluster.cpu_secs() - before) / json.loads(result)["ops"])


def next_id(cluster: Quorate) -> int:
    """Submits a job. Ids count up, and the backlog is constant, so they also count the jobs that are done."""
    return int(cluster.ask("jobs", "submit", "--queue", "bench", ""))


def measure_minute(cluster: Quorate, servers: list[str]) -> tuple[int, float, float]:
    """Returns the number of jobs, the CPU time, and the median memory of the largest server in MiB."""
    first, cpu, memory = next_id(cluster), cluster.cpu_secs(), []
    for _ in range(60):
        time.sleep(1)
        cluster.check()
        memory.append(max(map(cluster.memory, servers)))
    return next_id(cluster) - first, cluster.cpu_secs() - cpu, statistics.median(memory)


def main() -> None:
    parser = argparse.ArgumentParser("backlog.sh", description=__doc__)
    parser.add_argument("--binary", required=True, help=argparse.SUPPRESS)
    parser.add_argument("--dir", type=Path, required=True, help=argparse.SUPPRESS)
    parser.add_argument("--minutes", type=positive, metavar="N", default=10)
    parser.add_argument("--backlog", type=positive, metavar="N", default=500_000)
    flags = parser.parse_args()
    with Quorate(flags.dir / "quorate", flags.binary, 3) as cluster:
        servers, add = list(cluster.processes), cpu_per_add(cluster)
        fill(cluster, flags.backlog)
        with subprocess.Popen([*NODE, "refill", cluster.urls, str(CONCURRENCY)]) as worker:
            try:
                minutes = []
                for number in range(1, flags.minutes + 1):
                    count, cpu, memory = measure_minute(cluster, servers)
                    minutes.append((count, cpu))
                    print(f"minute {number}: {count:,} jobs, {cpu / count * 1e6:.0f} µs each, {memory:.0f} MiB", flush=True)
                if worker.poll() is not None:
                    raise Failed("the worker has exited")
            finally:
                worker.kill()
        print(f"jobs at the end: {jobs(cluster, cluster.http(1))}")
    job = sum(cpu for _, cpu in minutes) / sum(count for count, _ in minutes)
    print(f"a job takes {job * 1e6:.0f} µs, and an add {add * 1e6:.0f} µs: {job / add:.1f} adds")


if __name__ == "__main__":
    try:
        main()
    except Failed as error:
        sys.exit(f"backlog.sh: {error}")
