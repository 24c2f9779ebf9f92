"""Measures loads that arrive at their own pace. Each latency counts from the time at which its request was due."""

from __future__ import annotations

import base64
import random

from comparison import CONNECTIONS, TURN, WARMUP, Comparison, Window
from nats import Nats
from rows import DISTANT, LARGE, MILLION, OFFERED_CLIENTS, OFFERED_RATES, Paced
from systems import Etcd, Quorate

# The warm-up covers the work that the fill has left. The time is long enough for a checkpoint of Quorate, and for
# several flushes.
LARGE_WINDOW = Window(warmup=10, secs=60)
# The keys and the window of that row with --quick.
QUICK_KEYS, QUICK_WINDOW = 10_000, Window(WARMUP, 2)
VALUE_BYTES = 100


def command(comparison: Comparison, system: Etcd | Nats | Quorate, window: Window, **flags: object) -> list[str]:
    """Writes of any system. With a size, those of Quorate are sets, and otherwise adds."""
    if not isinstance(system, Quorate):
        connections = max(CONNECTIONS) if isinstance(system, Etcd) else min(CONNECTIONS)
        return comparison.peer_command(system, window, conns=connections, **flags)
    return comparison.bench_command(system, window, op="set" if "size" in flags else "add", **flags)


def measure_row(comparison: Comparison, row: Paced, name: str, system: Etcd | Nats | Quorate, window: Window,
                **flags: object) -> None:
    load = command(comparison, system, window, clients=row.clients, rate=row.rate, **flags)
    comparison.measure(system, row.key(name), load)


def measure_distant(comparison: Comparison) -> None:
    systems: dict[str, Etcd | Quorate] = {"etcd": comparison.etcd(), "quorate": comparison.quorate()}
    for system in systems.values():
        system.links = comparison.links
    with systems["etcd"], systems["quorate"]:
        for name in comparison.turns(systems):
            measure_row(comparison, DISTANT, name, systems[name], TURN)


def fill(cluster: Quorate, keys: int) -> None:
    """Creates the registers that `quorate bench --op set --keys KEYS` uses."""
    width = len(str(keys - 1))

    def set_register(number: int) -> dict[str, object]:
        text = base64.b64encode(random.randbytes(VALUE_BYTES * 3 // 4)).decode()
        return {"register": {"set": {"name": f"bench-{number:0{width}}", "text": text}}}

    cluster.run_all(keys, set_register)


def measure_large(comparison: Comparison) -> None:
    keys, window = (QUICK_KEYS, QUICK_WINDOW) if comparison.flags.quick else (MILLION, LARGE_WINDOW)
    for name in comparison.in_turn(name for name in (*LARGE.peers, "quorate") if name in comparison.programs):
        if name in LARGE.peers:
            with comparison.etcd() if name == "etcd" else comparison.nats() as peer:
                measure_row(comparison, LARGE, name, peer, window, keys=keys, size=VALUE_BYTES, fill=True)
        else:
            with comparison.quorate() as cluster:
                fill(cluster, keys)
                measure_row(comparison, LARGE, name, cluster, window, keys=keys, size=VALUE_BYTES)


def measure_paced(comparison: Comparison) -> None:
    measure_distant(comparison)
    measure_large(comparison)


def measure_offered(comparison: Comparison) -> None:
    with comparison.etcd() as etcd, comparison.quorate() as cluster:
        for rate in OFFERED_RATES:
            for name, system in comparison.in_turn((("etcd", etcd), ("quorate", cluster))):
                load = command(comparison, system, comparison.window, clients=OFFERED_CLIENTS, rate=rate)
                comparison.measure(system, (name, "offered", "write", rate, ""), load)
                system.settle()
