"""Measures how much work gets done when batches arrive faster than the servers can apply them."""

from functools import partial

from comparison import Comparison, words
from rows import OURS, OVERLOAD_BATCH, OVERLOAD_CONNECTIONS, OVERLOAD_FACTOR, overload_key

# The closed loops that show the capacity.
CLIENTS, CAPACITY_SECS = 64, 5
# Several times the time limit of a request.
OVERLOAD_SECS = 20


def measure_overload(comparison: Comparison) -> None:
    for name in comparison.in_turn(name for name in OURS if name in comparison.programs):
        with comparison.quorate(name=name) as cluster:
            command = partial(words, comparison.programs["overload"], batch=OVERLOAD_BATCH,
                              address=f"127.0.0.1:{cluster.http(cluster.primary())}")
            load = command(connections=CLIENTS, secs=CAPACITY_SECS)
            capacity = comparison.measure(cluster, overload_key(name, "capacity"), load)["ops_per_sec"]
            cluster.settle()
            load = command(connections=OVERLOAD_CONNECTIONS, rate=round(OVERLOAD_FACTOR * capacity),
                           secs=CAPACITY_SECS if comparison.flags.quick else OVERLOAD_SECS)
            comparison.measure(cluster, overload_key(name, "beyond"), load)
