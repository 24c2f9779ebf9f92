"""The rows of the part features that go through a client library."""

from __future__ import annotations

from typing import NamedTuple

# The sizes of values, in bytes.
SMALL = 100
LARGE = 200_000
PEERS = {"etcd": "etcd", "redis": "our Redis port", "bullmq": "BullMQ, one Redis"}


class Feature(NamedTuple):
    """A row of the table."""

    interface: str
    title: str
    peer: str

    def columns(self, side: str) -> dict[str, object]:
        """Its key in runs.tsv (see report.KEY), for the side "quorate" or "peer"."""
        return {"system": "quorate" if side == "quorate" else self.peer, "part": "features", "op": self.title,
                "point": 1, "variant": self.interface}


class Load(NamedTuple):
    title: str
    op: str
    # The bytes of a value, or the number of keys or jobs.
    size: int
    in_flight: int = 1
    peer: str = "etcd"


LOADS = (
    Load("get", "get", SMALL),
    Load("get, 200 KB", "get", LARGE),
    Load("get, 64 in flight", "get", SMALL, 64),
    Load("get, 64 in flight, beside Redis", "get", SMALL, 64, "redis"),
    Load("set", "set", SMALL),
    Load("set, 200 KB", "set", LARGE),
    Load("set, 64 in flight", "set", SMALL, 64),
    Load("compare-and-swap", "swap", SMALL),
    Load("get_many, 100 keys", "get_many", 100, peer="redis"),
    Load("get_many, 5,000 keys", "get_many", 5_000, peer="redis"),
    Load("list, 100 keys", "list", 100),
    Load("list, 10,000 keys", "list", 10_000),
    Load("transaction, 2 keys", "transaction", 2),
    Load("transaction, 100 keys", "transaction", 100),
    Load("lock and release", "lock", 0),
    Load("lock and release, 64 in flight", "lock", 0, 64),
    Load("follow a set", "follow", SMALL),
    Load("submit a job", "submit", SMALL, peer="bullmq"),
    Load("submit, 64 in flight", "submit", SMALL, 64, "bullmq"),
    Load("work, concurrency 1", "work", 500, peer="bullmq"),
    Load("work, concurrency 100", "work", 6_000, 100, "bullmq"),
)


class ClientRow(NamedTuple):
    """A load, with the language and the system of each of its two drivers."""

    feature: Feature
    load: Load
    driver: tuple[str, str]
    peer_driver: tuple[str, str]


def row(interface: str, driver: tuple[str, str], load: Load) -> ClientRow:
    """A peer has the client of the same language. BullMQ is a Node library, and Rust is compared with ioredis."""
    language = driver[0]
    if load.peer == "bullmq" or (language, load.peer) == ("Rust", "redis"):
        language = "Node"
    return ClientRow(Feature(interface, load.title, PEERS[load.peer]), load, driver, (language, load.peer))


CLIENT_ROWS = [
    *(row("Node", ("Node", "quorate"), load) for load in LOADS),
    *(row("Rust", ("Rust", "quorate"), load) for load in LOADS),
    *(row("Python, asyncio", ("Python", "quorate"), load) for load in LOADS),
    *(row("Python", ("Python", "blocking"), load)
      for load in LOADS if load.in_flight == 1 and load.op not in ("follow", "work")),
]
