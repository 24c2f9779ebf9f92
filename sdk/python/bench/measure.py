"""What the benchmarks share: a server, and rounds in which the candidates take turns."""

import argparse
import statistics
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager

from quorate.testing import DevCluster

HOST = "127.0.0.1"
# Makes this number of calls.
Load = Callable[[int], object]


def arguments(description: str | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=description)
    parser.add_argument("--rounds", type=int, default=7)
    parser.add_argument("--calls", type=int, default=1000, help="of each candidate in each round")
    return parser.parse_args()


@contextmanager
def server() -> Iterator[tuple[int, int]]:
    """Runs one server. Yields its HTTP port and its Redis port."""
    with DevCluster() as cluster:
        cluster.dev("up", "1", "--bare", "--redis")
        port = int(cluster.servers[0].rpartition(":")[2])
        yield port, port - 8001 + 6379


def repeated(call: Callable[[], object]) -> Load:
    return lambda calls: [call() for _ in range(calls)]


def compare(title: str, loads: Mapping[str, Load], rounds: int, calls: int) -> None:
    """Prints the medians. The CPU time is that of all threads, and its ratio is to the first load."""
    cpu: dict[str, list[float]] = {name: [] for name in loads}
    rates: dict[str, list[float]] = {name: [] for name in loads}
    for load in loads.values():
        load(calls // 10 + 1)
    for _ in range(rounds):
        for name, load in loads.items():
            used, started = time.process_time(), time.perf_counter()
            load(calls)
            cpu[name].append((time.process_time() - used) / calls * 1e6)
            rates[name].append(calls / (time.perf_counter() - started))
    baseline = statistics.median(next(iter(cpu.values())))
    print(title)
    for name, times in cpu.items():
        median, spread = statistics.median(times), f"({min(times):.0f}-{max(times):.0f})"
        rate = statistics.median(rates[name])
        print(f"  {name:<14}{median:5.0f} us of CPU {spread:<12}{median / baseline:5.2f}x{rate:9,.0f} calls/s")
