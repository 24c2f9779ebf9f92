"""The parts of a comparison: which servers each one starts, and what it measures."""

import time

import report
from comparison import ATTEMPTS, CONNECT_SECS, COUNTER, FLUSH_CYCLE, KEYS, RANDOM, TURN, WARMUP, Comparison, Window, say
from features import measure_features
from overload import measure_overload
from overview import Overview
from paced import measure_offered, measure_paced
from systems import HOUR_MS, Failed, run
from watchers import measure_watchers

# For each part: the points to measure, and those of --quick.
POINTS: dict[str, tuple[tuple[int, ...], tuple[int, ...]]] = {
    "redis": ((1, 64, 256), (1, 64)),
    "expiry": ((1_000_000,), (100_000,)),
    "watches": ((0, 1_000, 10_000), (0, 1_000)),
    "watchers": ((1_000, 5_000), (1_000,)),
    "waiters": ((10_000,), (1_000,)),
    "rows": ((1_000, 100_000, 1_000_000), (1_000, 100_000)),
    "sessions": ((0, 1_000, 10_000, 50_000), (0, 10_000)),
    "servers": ((3, 5, 7), (3, 5, 7)),
    "flight": ((1, 16, 64, 256, 900), (1, 64, 900)),
}
# A rate limiter with a fixed window. It returns the count, and the time that is left of the window.
LIMITER = """
local count, left = redis.call('INCR', KEYS[1]), redis.call('PTTL', KEYS[1])
if left < 0 then
    left = tonumber(ARGV[1])
    redis.call('PEXPIRE', KEYS[1], left)
end
return {count, left}
"""
# The TTL of a waiter's lease. The measurement has to cover it, because it sets the time of renewals and polls.
TTL_SECS = 10
# The expected number of keys with a TTL that the servers create in a second.
FILL_RATE = 25_000
# The part watches has this many times the turns of other parts.
WATCHES_FACTOR = 3


def points(comparison: Comparison, part: str) -> list[int]:
    return comparison.in_turn(POINTS[part][comparison.flags.quick])


def measure_clients(comparison: Comparison) -> None:
    def quorate() -> None:
        with comparison.quorate() as cluster:
            for op in ("add", "get"):
                for clients in comparison.flags.clients:
                    comparison.quorate_load(cluster, "clients", op, clients)

    def etcd() -> None:
        with comparison.etcd() as cluster:
            for op in ("put", "get"):
                for clients in comparison.flags.clients:
                    comparison.etcd_load(cluster, "clients", op, clients)

    for system in comparison.in_turn((etcd, quorate)):
        system()


def measure_tls(comparison: Comparison) -> None:
    with comparison.etcd(tls=True) as etcd, comparison.quorate(tls=True) as secured, comparison.quorate() as plain:
        for clients in (1, 64):
            for name in comparison.turns(("etcd", "follower", "secured", "plain")):
                key = ("tls", "add", clients, name)
                if name == "etcd":
                    comparison.etcd_load(etcd, "tls", "put", clients, window=TURN)
                elif name == "follower":
                    comparison.bench(secured, key, TURN, clients=clients, servers=secured.follower_url(), no_discover=True)
                else:
                    comparison.bench(plain if name == "plain" else secured, key, TURN, clients=clients)


def measure_coordination(comparison: Comparison, part: str) -> None:
    """Starts fresh servers for each case, because etcd keeps the keys of earlier locks in its index."""
    for case in report.COORDINATION[part].cases:
        for system in comparison.in_turn(("etcd", "quorate")):
            with getattr(comparison, system)() as cluster:
                load = comparison.etcd_load if system == "etcd" else comparison.quorate_load
                for op in report.ETCD_OPS[case.op] if system == "etcd" else [case.op]:
                    load(cluster, part, op, case.clients, case.keys)


def measure_expiry(comparison: Comparison) -> None:
    """All keys must exist before the first TTL ends. If they do not, tries again with longer TTLs."""
    for keys in points(comparison, "expiry"):
        for attempt in range(ATTEMPTS):
            with comparison.quorate() as cluster:
                end = time.monotonic() + 3 ** attempt * (keys / FILL_RATE + 2 * WARMUP)
                last = cluster.fill_expiring(keys, end)
                if time.monotonic() + WARMUP + CONNECT_SECS < end:
                    comparison.bench_expiry(cluster, keys, end, last)
                    break
            say("  the TTLs ended before all keys existed")
        else:
            raise Failed(f"the servers are too slow to create {keys:,} keys: use a release build, or --quick")


def measure_waiters(comparison: Comparison) -> None:
    window = comparison.window if comparison.flags.quick else Window(WARMUP, max(comparison.flags.secs, TTL_SECS))
    for waiters in points(comparison, "waiters"):
        cases: dict[str, dict[str, int]] = {
            "none": {},
            "shared": {"waiters": waiters},
            "own": {"waiters": waiters, "own_leases": True},
        }
        for case, flags in comparison.in_turn(cases.items()):
            with comparison.quorate() as cluster:
                cluster.create_leases(report.LEASES_PER_WAITER * flags.get("waiters", 0))
                comparison.bench(cluster, ("waiters", "add", waiters, case), window, clients=64, **flags)


def measure_watches(comparison: Comparison) -> None:
    """Idle watches cost less than the machine's noise, so they get more turns. They close after each one."""
    with comparison.quorate() as cluster:
        for _ in range(WATCHES_FACTOR):
            for watches in comparison.turns(POINTS["watches"][comparison.flags.quick]):
                comparison.bench(cluster, ("watches", "add", watches, ""), TURN, clients=64, watches=watches)
                cluster.settle()


def measure_services(comparison: Comparison) -> None:
    with comparison.quorate() as cluster:
        comparison.bench(cluster, ("services", "batch", 64, ""), clients=64, batch=1_000)
        for op in ("order", "say"):
            comparison.bench(cluster, ("services", op, 64, ""), clients=64, op=op)


def measure_redis(comparison: Comparison) -> None:
    for name in comparison.in_turn(("redis", "quorate")):
        with getattr(comparison, name)() as system:
            for pipeline in (1, 16):
                for clients in POINTS["redis"][comparison.flags.quick]:
                    for command in (["INCR", COUNTER], ["GET", COUNTER]):
                        key = (name, "redis", command[0], clients, f"P{pipeline}")
                        comparison.redis_benchmark(system, key, command, clients, pipeline)


def measure_scripts(comparison: Comparison) -> None:
    with comparison.quorate() as cluster:
        sha = run("redis-cli", "-p", cluster.redis_port, "SCRIPT", "LOAD", LIMITER).strip()
        commands = {"INCR": ["INCR", COUNTER], "limiter": ["EVALSHA", sha, "1", f"limit:{RANDOM}", str(HOUR_MS)]}
        for keys in (KEYS, 1):
            for op, command in comparison.turns(commands.items()):
                key = ("quorate", "scripts", op, keys, "")
                comparison.redis_benchmark(cluster, key, command, 64, keys=keys, secs=TURN.secs)


def measure_curve(comparison: Comparison, part: str) -> None:
    """Measures adds, with fresh servers for each point of the curve."""
    for point in points(comparison, part):
        with comparison.quorate(point if part == "servers" else 3) as cluster:
            flags, window = {"clients": 64}, comparison.window
            if part == "rows":
                cluster.fill(point)
                flags["keys"], window = point, window if comparison.flags.quick else FLUSH_CYCLE
            elif part == "sessions":
                cluster.open_sessions(point)
            elif part == "flight":
                flags = {"clients": point, "one_client": True}
            comparison.bench(cluster, (part, "add", point, ""), window, **flags)


def measure_part(comparison: Comparison, part: str) -> None:
    comparisons = {"clients": measure_clients, "tls": measure_tls, "services": measure_services, "redis": measure_redis,
                   "scripts": measure_scripts, "expiry": measure_expiry, "waiters": measure_waiters,
                   "watches": measure_watches, "paced": measure_paced, "offered": measure_offered,
                   "overload": measure_overload, "features": measure_features}
    if part == "overview":
        Overview(comparison).measure()
    elif part == "watchers":
        measure_watchers(comparison, points(comparison, part))
    elif part in comparisons:
        comparisons[part](comparison)
    elif part in report.COORDINATION:
        measure_coordination(comparison, part)
    else:
        measure_curve(comparison, part)
