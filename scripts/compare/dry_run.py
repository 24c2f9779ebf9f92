"""Measures the price of the dry run: python3 -B scripts/compare/dry_run.py OLD NEW

Both are builds of benches/own-service. They take turns on fresh clusters, and get the same load from OLD.
"""

from __future__ import annotations

import argparse
import json
import statistics
import tempfile
from pathlib import Path

from links import Links
from systems import Quorate, run

# The number of calls in flight, and whether the servers are 20 ms apart.
LOADS = [(1_000, False), (1, False), (1_000, True), (16, True)]
ROUNDS = 3
SECS = 2


def rate(program: Path, generator: Path, clients: int, links: Links | None) -> float:
    """The tickets per second of a new cluster of three servers."""
    with tempfile.TemporaryDirectory() as directory:
        cluster = Quorate(Path(directory) / "cluster", program, 3)
        cluster.links = links
        with cluster:
            report = run(generator, "load", "--servers", cluster.urls, "--clients", clients, "--secs", SECS)
    return float(json.loads(report)["ops_per_sec"])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("old", type=Path)
    parser.add_argument("new", type=Path)
    flags = parser.parse_args()
    links = Links()
    for clients, is_distant in LOADS:
        ratios = []
        for number in range(ROUNDS):
            order = (flags.old, flags.new) if number % 2 else (flags.new, flags.old)
            rates = {program: rate(program, flags.old, clients, links if is_distant else None) for program in order}
            ratios.append(rates[flags.new] / rates[flags.old])
        place = "20 ms apart" if is_distant else "on one machine"
        print(f"{clients} in flight, {place}: {statistics.median(ratios):.2f}x ({min(ratios):.2f} to {max(ratios):.2f})")


if __name__ == "__main__":
    main()
