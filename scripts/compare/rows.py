"""The rows of the overview: each is one load, and the system with which it is compared."""

from typing import NamedTuple

from links import ROUND_TRIP_MS

# The systems that are Quorate: the current binary, and that of --baseline.
OURS = ("quorate", "baseline")
MILLION = 1_000_000
# The threads of a server while its serial thread is measured. With fewer, that thread also serves connections.
SERIAL_THREADS = 4
# The `size` of a row whose clients are tasks that share one client, as those of the peer share its connections.
SHARED_CLIENT = 0


class Row(NamedTuple):
    """A load. `group` is its name for --rows."""

    group: str
    title: str
    op: str
    clients: int
    # The bytes of a value, the commands in a pipeline or batch, or the desks of the service tickets.
    size: int = 1
    # The column of runs.tsv that is compared.
    column: str = "ops_per_sec"

    def key(self, system: str, moment: str = "") -> tuple[str, str, str, int, str]:
        """The key of this row's runs (see report.KEY). A reference is measured at two moments."""
        return system, "overview", self.op, self.clients, f"{self.group}-{self.size}{moment and '-' + moment}"


ROWS = (
    Row("add", "add, 1 client, p50", "add", 1, column="p50_us"),
    Row("add", "add, 64 clients", "add", 64),
    Row("nats", "add, 1 client, p50", "add", 1, column="p50_us"),
    Row("nats", "add, 64 clients", "add", 64),
    Row("nats", "add, 512 clients", "add", 512),
    Row("nats", "add, 512 clients on one Rust client", "add", 512, SHARED_CLIENT),
    Row("distant", f"add, 1 client, p50, {ROUND_TRIP_MS} ms between servers", "add", 1, column="p50_us"),
    Row("distant", f"add, 256 clients, {ROUND_TRIP_MS} ms between servers", "add", 256),
    Row("get", "linearizable get, 1 client, p50", "get", 1, column="p50_us"),
    Row("get", "linearizable get, 64 clients", "get", 64),
    Row("set", "set of 4 KiB, 64 clients", "set", 64, 4 << 10),
    Row("set", "set of 64 KiB, 64 clients", "set", 64, 64 << 10),
    Row("incr", "`INCR`, 64 clients", "INCR", 64),
    Row("incr", "`INCR`, 64 clients, 16 pipelined", "INCR", 64, 16),
    Row("ttl", "`SET … EX`, 64 clients, 16 pipelined", "SET", 64, 16),
    Row("wait", "`INCR`, 1 client", "INCR", 1),
    Row("wait", "`INCR`, 64 clients", "INCR", 64),
    Row("service", "`tickets`, 1,000 calls in flight, one desk", "take", 1_000),
    Row("service", "the same at 1,000 desks", "take", 1_000, 1_000),
    Row("million", "a million counters, CPU per add", "add", 64, column="cpu_us"),
    Row("million", "the same in batches", "add", 16, 1_000, "cpu_us"),
    Row("serial", "serial thread, 64 clients", "add", 64, column="serial_us"),
    Row("serial", "serial thread, 256 clients", "add", 256, column="serial_us"),
)
GROUPS = tuple(dict.fromkeys(row.group for row in ROWS))
# For each group that has a peer, the name of that system.
PEERS = {**dict.fromkeys(("add", "distant", "get", "set"), "etcd"), "incr": "redis", "ttl": "redis",
         "wait": "replicated", "nats": "nats", "service": "pipelined"}
# When a thousand counters are measured as the reference for a million.
MOMENTS = ("before", "after")


class Paced(NamedTuple):
    """A load with a fixed rate, beside its peers. It has enough clients to keep that rate."""

    title: str
    rate: int
    clients: int
    # The column of runs.tsv that is compared.
    column: str
    peers: tuple[str, ...]

    def key(self, system: str) -> tuple[str, str, str, int, str]:
        """The key of this row's runs (see report.KEY)."""
        return system, "paced", "write", self.rate, ""


DISTANT = Paced(f"500 adds a second, {ROUND_TRIP_MS} ms between servers, p50", 500, 64, "p50_us", ("etcd",))
LARGE = Paced("5,000 writes a second on a million keys, p99", 5_000, 256, "p99_us", ("etcd", "nats"))
# The writes per second of the part offered, and the clients that send them.
OFFERED_RATES = (1_000, 2_000, 5_000, 10_000, 20_000, 40_000)
OFFERED_CLIENTS = 256
# The part overload: the adds in a batch, its rate as a multiple of the capacity, and its connections.
OVERLOAD_BATCH, OVERLOAD_FACTOR, OVERLOAD_CONNECTIONS = 100, 3, 10_000


def overload_key(system: str, load: str) -> tuple[str, str, str, int, str]:
    """The key of the runs at the "capacity", or "beyond" it (see report.KEY)."""
    return system, "overload", "batch", OVERLOAD_BATCH, load
