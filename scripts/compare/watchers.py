"""Many watchers of one key: how late they learn of a write, and what they cost other writes."""

from __future__ import annotations

import subprocess

import report
from comparison import Comparison, words
from systems import Etcd, Failed, Quorate

# Longer than the measurement of the other writes.
BACKGROUND_SECS = 600


def measure_watchers(comparison: Comparison, counts: list[int]) -> None:
    for watchers in counts:
        for kind in comparison.in_turn(report.WATCHERS):
            with comparison.etcd() if kind == "etcd" else comparison.quorate() as cluster:
                measure_kind(comparison, cluster, kind, watchers)


def measure_kind(comparison: Comparison, cluster: Etcd | Quorate, kind: str, watchers: int) -> None:
    system = "etcd" if kind == "etcd" else "quorate"
    command = words(comparison.programs["watch-load"], kind=kind, endpoints=cluster.urls, watchers=watchers)
    comparison.measure(cluster, (system, "watchers", "watch", watchers, kind), command)
    if isinstance(cluster, Etcd):
        writes = comparison.peer_command(cluster, comparison.window, conns=8, clients=64, op="put")
    else:
        writes = comparison.bench_command(cluster, comparison.window, clients=64)
    with subprocess.Popen([*command, f"--secs={BACKGROUND_SECS}"], stderr=subprocess.PIPE, text=True) as watching:
        try:
            if watching.stderr is None or "connected" not in (line := watching.stderr.readline()):
                raise Failed(f"the watchers of {system} cannot connect: {line}")
            comparison.measure(cluster, (system, "watchers", "write", watchers, kind), writes)
        finally:
            watching.kill()
