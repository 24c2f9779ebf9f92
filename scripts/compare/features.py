"""Times each feature through each client and the command line, beside what a user would pick instead.

A driver is one client of one system. Those for Node and Python are in benches/features, and the one for Rust in
benches/own-service. It reads a line of JSON from stdin: an operation `op`, a `name` for its keys or its queue, a
`size`, the number of calls `in_flight`, and the `secs` to measure. It answers with the microseconds for one
operation. It expects 10,000 keys `small/00000` … of 100 bytes, and the key `large`.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

from comparison import Comparison
from feature_rows import CLIENT_ROWS, LARGE, SMALL, ClientRow, Feature
from feature_tools import Tools, leader_of, store_keys
from systems import REDIS_PORT, Etcd, Failed, Quorate, System, clean_environment

ROOT = Path(__file__).resolve().parents[2]
DRIVERS = ROOT / "benches/features"
SMALL_KEYS = 10_000
# The measured time of one turn, in seconds.
TURN_SECS = 0.3
# The first request of a driver runs for this long before it is timed, because Node compiles only code that is hot.
WARM_UP_SECS = 1.5


class Driver:
    """A running driver."""

    def __init__(self, command: list[object], environment: dict[str, str], running: ExitStack) -> None:
        self.process = subprocess.Popen([str(word) for word in command], env=environment, text=True,
                                        stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        running.enter_context(self.process)
        running.callback(self.process.kill)
        self.is_warm = False

    def time(self, request: dict[str, object]) -> float:
        if not self.is_warm:
            self.is_warm = True
            self.time({**request, "name": f"warm-{request['name']}", "secs": WARM_UP_SECS})
        print(json.dumps(request), file=self.process.stdin, flush=True)
        answer = self.process.stdout and self.process.stdout.readline()
        if not answer:
            raise Failed(f"the driver {self.process.args!r} has failed at {request}; see its message above")
        return float(answer)


class Features:
    """One round. All systems run throughout, and the two of each row take their turns one after the other."""

    def __init__(self, comparison: Comparison, quorate: Quorate, etcd: Etcd, running: ExitStack) -> None:
        self.comparison = comparison
        self.systems: list[System] = [quorate, etcd]
        self.running = running
        self.drivers: dict[tuple[str, str], Driver] = {}
        self.addresses = {"quorate": quorate.urls, "blocking": quorate.urls, "etcd": leader_of(comparison, etcd),
                          "redis": f"127.0.0.1:{quorate.redis_port}", "bullmq": f"127.0.0.1:{REDIS_PORT}"}

    def driver(self, language: str, system: str) -> Driver:
        if (language, system) not in self.drivers:
            programs = self.comparison.programs
            commands: dict[str, list[object]] = {
                "Node": ["node", DRIVERS / "driver.js", system],
                "Python": [sys.executable, "-B", DRIVERS / "driver.py", system],
                "Rust": [programs["etcd-features"]] if system == "etcd" else [programs["own-service"], "features"],
            }
            libraries = Path(programs["libraries"])
            paths = [ROOT / "sdk/python/src", libraries / "python", ROOT / "target/tools/modules"]
            environment = {**clean_environment(), "NODE_PATH": str(libraries / "node_modules"),
                           "PYTHONPATH": os.pathsep.join(map(str, paths))}
            command = [*commands[language], self.addresses[system]]
            self.drivers[language, system] = Driver(command, environment, self.running)
        return self.drivers[language, system]

    def measure_client(self, row: ClientRow, name: str) -> None:
        load = row.load
        request = {"op": load.op, "name": name, "size": load.size, "in_flight": load.in_flight, "secs": TURN_SECS}
        for side, driver in self.comparison.in_turn((("peer", row.peer_driver), ("quorate", row.driver))):
            self.record(row.feature, side, self.driver(*driver).time(request))

    def record(self, feature: Feature, side: str, micros: float) -> None:
        self.comparison.record({**feature.columns(side), "round": self.comparison.round, "p50_us": round(micros, 2)})
        for system in self.systems:
            system.settle()


def measure_features(comparison: Comparison) -> None:
    def is_wanted(feature: Feature) -> bool:
        return bool(comparison.flags.features.search(f"{feature.interface}: {feature.title}"))

    with ExitStack() as running:
        quorate = running.enter_context(comparison.quorate())
        etcd = running.enter_context(comparison.etcd())
        running.enter_context(comparison.redis())
        keys = [(f"small/{number:05}", b"v" * SMALL) for number in range(SMALL_KEYS)]
        store_keys(quorate, etcd, [*keys, ("large", os.urandom(LARGE))])
        features = Features(comparison, quorate, etcd, running)
        for number, row in enumerate(CLIENT_ROWS):
            if is_wanted(row.feature):
                features.measure_client(row, f"row-{number:03}")
        for feature, turns in Tools(comparison, quorate, etcd).rows(is_wanted):
            for side, turn in comparison.in_turn(turns.items()):
                features.record(feature, side, turn() * 1e6)
