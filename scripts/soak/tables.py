#!/usr/bin/env python3
"""Measures servers with large tables: adds, memory, a restart after kill -9, and a new server that joins.

Usage: scripts/soak/tables.py BINARY DIR [COUNTERS...]

BINARY is a release build of quorate. The servers' data is in DIR, on a disk, and is deleted in the end.
Prints a line of a Markdown table for each number of counters [default: 1000 100000 1000000 10000000].
"""

import json
import shutil
import sys
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "compare"))

from systems import Quorate  # noqa: E402 (needs the path above)


def measure(binary, directory, counters):
    with Quorate(directory, binary, 3) as cluster:
        cluster.fill(counters)
        before = cluster.cpu_secs()
        adds = json.loads(cluster.ask("bench", "--json", "--clients", 64, "--warmup", 0, "--secs", 20, "--keys", counters))
        cpu_us = (cluster.cpu_secs() - before) / adds["ops"] * 1e6
        memory = max(map(cluster.memory, cluster.processes))
        backup = next(number for number in (2, 3) if number != cluster.primary())
        name, port = f"S{backup}", cluster.http(backup)

        process = cluster.processes[name]

        def restart():
            """Starts the backup, and returns how long it takes until it is ready."""
            begun = time.monotonic()
            cluster.launch(name, *process.args)
            cluster.wait_until(f"{name} is not ready", lambda: cluster.get(port, "/readyz")[0] == 200)
            return time.monotonic() - begun

        process.kill()
        process.wait()
        restarted = restart()
        cluster.processes[name].kill()
        cluster.processes[name].wait()
        shutil.rmtree(cluster.directory / name)
        joined = restart()
        print(f"| {counters:,} | {adds['ops_per_sec']:,.0f} | {cpu_us:.0f} µs | {adds['p999_us'] / 1e3:.0f} ms "
              f"| {memory:,.0f} MiB | {restarted:.1f} s | {joined:.1f} s |", flush=True)


if __name__ == "__main__":
    if len(sys.argv) < 3:
        sys.exit(__doc__)
    print("| counters | adds per second | CPU | p99.9 | memory of a server | restart | join |\n" + "|---:" * 7 + "|")
    for count in map(int, sys.argv[3:] or (1_000, 100_000, 1_000_000, 10_000_000)):
        measure(sys.argv[1], Path(sys.argv[2]), count)
