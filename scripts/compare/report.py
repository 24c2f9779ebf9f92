"""Turns the runs into tables and plots, and puts them into the book."""

import math
import re
import shutil
import statistics
import textwrap
from collections import namedtuple
from functools import partial
from html import escape
from pathlib import Path

from rows import (DISTANT, LARGE, MOMENTS, OFFERED_CLIENTS, OURS, OVERLOAD_BATCH, OVERLOAD_CONNECTIONS, OVERLOAD_FACTOR,
                  PEERS, ROWS, SERIAL_THREADS, overload_key)
from systems import Failed

KEY = ("system", "part", "op", "point", "variant")
COLUMNS = ("round", *KEY, "ops_per_sec", "p50_us", "p99_us", "p999_us", "errors", "cpu_us", "serial_us",
           "load_cores", "work_secs", "load_us")
# The key of the time that a sync takes, which each round measures.
SYNC = ("disk", "disk", "sync", 1, "")
# The lines around the results of a part, in results.md and in the book.
BEGIN, END = "<!-- results: {} -->", "<!-- end of the results -->"
BLOCK = re.compile(f"{BEGIN.format('([a-z]+)')}.*?{END}", re.S)
# The name of the block that says how all others were measured.
METHOD = "method"
# How the results were measured: the flags of compare.sh, the machine, and the version of each system.
Setting = namedtuple("Setting", "flags machine versions")

LEASES_PER_WAITER = 10

Case = namedtuple("Case", "title op clients keys")
Part = namedtuple("Part", "title text cases")
# The parts in which both load generators have the same operation.
COORDINATION = {
    "locks": Part("Locks compared with etcd",
                  "One operation is a lock and its unlock. Each client has its own lease, which it creates once. "
                  "etcd's clients call its lock service, or use a recipe of keys and watches that is tuned for "
                  "speed.",
                  (Case("a lock for each client", "lock", 64, 64), Case("one lock, handed over", "lock", 16, 1))),
    "transactions": Part("Transactions compared with etcd",
                         "One request checks a key, and writes it and another key. Quorate moves 1 between two "
                         "counters. etcd only overwrites the keys, so it needs no read before and no retry.",
                         (Case("two keys", "transaction", 64, 1_000),)),
}
# For each of these operations, those of etcd-load that do the same, and what the table adds to their titles.
ETCD_OPS = {"lock": {"lock": " (etcd's service)", "recipe": " (tuned recipe)"}, "transaction": {"transaction": ""}}
PEER_TITLES = {"etcd": "etcd", "redis": "one Redis", "replicated": "two replicas, `WAIT 1`", "nats": "NATS",
               "pipelined": "our pipelined `INCR`"}
# The parts that are curves: title, name of the points, and an introduction.
CURVES = {
    "watches": ("Idle watches", "watches",
                "64 clients add to counters. Other clients watch counters that do not change."),
    "rows": ("Many counters", "counters", "64 clients add to all counters with the same probability."),
    "sessions": ("Open sessions", "idle sessions",
                 "64 clients add to counters. The cluster also has open sessions that nobody uses."),
    "servers": ("More servers", "servers",
                "64 clients add to counters. Each write is on the disks of a majority before its reply."),
    "flight": ("One program with many requests in flight", "requests in flight",
               "One Rust client sends all adds (`quorate bench --one-client`)."),
}
# The columns after the throughput.
MEASURES = ("p50 µs", "p99 µs", "CPU µs")
BESIDE_ETCD = ("operation", "clients", "etcd ops/s", *MEASURES, "Quorate ops/s", *MEASURES, "ratio")
WATCHERS = {"etcd": "etcd", "stream": "Quorate, a watch", "poll": "Quorate, `kv.follow`"}
SERVICES = {"batch": "adds in batches of 1,000", "order": "orders of the exchange", "say": "messages of the chat"}


class Results:
    """The runs, grouped by what they measured."""

    def __init__(self, runs):
        self.groups = {}
        for run in runs:
            self.groups.setdefault(tuple(run[name] for name in KEY), []).append(run)

    def values(self, key, column):
        return [run[column] for run in self.groups.get(key, []) if run.get(column) is not None]

    def median(self, key, column):
        values = self.values(key, column)
        return statistics.median(values) if values else None

    def keys(self, system, part, op=None):
        """The keys of a part, by increasing points."""
        found = [key for key in self.groups if key[:2] == (system, part) and op in (None, key[2])]
        return sorted(found, key=lambda key: key[3])

    def runs(self, part):
        return [run for key, runs in self.groups.items() if key[1] == part for run in runs]


def number(value):
    return f"{value:,.0f}"


def rounded(value):
    """A measured value with two significant digits. Further ones would show only noise."""
    if value is None:
        return "–"
    value = float(f"{value:.2g}")
    return f"{value:,.{0 if value >= 10 else 1 if value >= 1 else 2}f}"


def table(head, rows, texts=1):
    """A Markdown table whose first `texts` columns are text, and the others are numbers."""
    head_line, *lines = (f"| {' | '.join(line)} |" for line in (head, *rows))
    return "\n".join([head_line, "|" + "---|" * texts + "---:|" * (len(head) - texts), *lines])


def cells(results, key, columns=("ops_per_sec", "p50_us", "p99_us", "cpu_us")):
    return [rounded(results.median(key, column)) for column in columns]


def spread(ours, theirs):
    """Divides each turn or round by its neighbour in the other system. Shows the median and the quartiles
    of these ratios, or for fewer than four, their range."""
    ratios = [our / their for our, their in zip(ours, theirs)]
    low, _, high = statistics.quantiles(ratios) if len(ratios) > 3 else (min(ratios), None, max(ratios))
    return f"**{rounded(statistics.median(ratios))}x**" + (f" ({rounded(low)}–{rounded(high)})" if len(ratios) > 1 else "")


def ratio(results, ours, theirs, column="ops_per_sec"):
    return "1x" if ours == theirs else spread(results.values(ours, column), results.values(theirs, column))


def figure(values, column):
    return rounded(statistics.median(values)) + ("/s" if column == "ops_per_sec" else " µs")


def measured_rows(results, system="quorate"):
    return [row for row in ROWS if row.key(system) in results.groups]


def reference(results, row, system):
    """The values with which a system is compared: those of the peer, or its own with a thousand counters."""
    if row.group in PEERS:
        return results.values(row.key(PEERS[row.group]), row.column)
    moments = (results.values(row.key(system, moment), row.column) for moment in MOMENTS)
    return [statistics.mean(pair) for pair in zip(*moments)]


def beside(results: Results, theirs: tuple, ours: tuple, column: str, unit: float = 1) -> str:
    """The peer's median, and then Quorate's."""
    medians = (results.median(key, column) for key in (theirs, ours))
    return " / ".join(rounded(median and median / unit) for median in medians)


def overview_section(results):
    rows, serial = [], []
    for row in measured_rows(results):
        key = row.key("quorate")
        ours = results.values(key, row.column)
        if row.group == "serial":
            serial.append([row.title, f"{figure(ours, row.column)} ({rounded(min(ours))}–{rounded(max(ours))})",
                           f"{rounded(1e6 / statistics.median(ours))} adds/s"])
        else:
            theirs, peer = reference(results, row, "quorate"), row.key(PEERS.get(row.group))
            rows.append([row.title, PEER_TITLES.get(PEERS.get(row.group), "1,000 counters"), figure(theirs, row.column),
                         figure(ours, row.column), spread(ours, theirs), beside(results, peer, key, "p99_us", 1e3),
                         *cells(results, key, ("cpu_us",)), beside(results, peer, key, "load_us")])
    head = ["load", "compared with", "its result", "Quorate", "ratio", "p99 ms", "CPU µs", "generator µs"]
    tables = [table(head, rows, 2)] if rows else []
    if serial:
        tables.append(table([f"with `--threads {SERIAL_THREADS}`", "CPU per add (range)", "ceiling"], serial))
    text = ("A ratio of rates is better if it is higher, and a ratio of times if it is lower. Of two values, the first "
            "is the peer's, and the second is Quorate's.")
    return "Overview", text, "\n\n".join(tables), {}


def baseline_section(results):
    rows = []
    for row in measured_rows(results, "baseline"):
        old, new = row.key("baseline"), row.key("quorate")
        values = results.values(old, row.column)
        rows.append([row.title, PEER_TITLES.get(PEERS.get(row.group), "–"), figure(values, row.column),
                     "–" if row.group == "serial" else spread(values, reference(results, row, "baseline")),
                     ratio(results, new, old, row.column), ratio(results, new, old, "cpu_us")])
    text = "The same rows for the baseline. The last two columns compare the current binary with it."
    head = ["load", "peer", "baseline", "its ratio", "current / baseline", "CPU / baseline"]
    return "Compared with an older binary", text, table(head, rows, 2), {}


def milliseconds(results, key, column):
    return rounded(results.median(key, column) / 1e3)


def paced_section(results):
    rows = [[row.title, PEER_TITLES[peer], *(milliseconds(results, key, row.column) for key in keys),
             ratio(results, *keys[::-1], row.column), beside(results, *keys, "p99_us", 1e3), beside(results, *keys, "load_us")]
            for row in (DISTANT, LARGE) for peer in row.peers
            for keys in [(row.key(peer), row.key("quorate"))] if set(keys) <= set(results.groups)]
    text = ("The requests arrive at a fixed rate, and each latency counts from the time at which its request was due. "
            "A lower ratio is better. The million keys have values of 100 bytes, and their load runs for 60 s.")
    head = ["load", "compared with", "its result, ms", "Quorate, ms", "ratio", "p99 ms", "generator µs"]
    return "Writes at a fixed rate", text, table(head, rows, 2), {}


def overload_section(results: Results) -> tuple:
    loads = {name: [overload_key(name, load) for load in ("capacity", "beyond")] for name in OURS}
    rows = [["Quorate" if name == "quorate" else name, *(rounded(results.median(key, "ops_per_sec")) for key in keys),
             ratio(results, *keys[::-1]), milliseconds(results, keys[1], "p50_us")]
            for name, keys in loads.items() if keys[1] in results.groups]
    text = (f"64 clients first show the capacity for batches of {OVERLOAD_BATCH} adds. Then the batches arrive at "
            f"{OVERLOAD_FACTOR} times that rate, on up to {OVERLOAD_CONNECTIONS:,} connections. One that finds them all "
            "busy is lost. A batch is in time if it is applied and answered within 5 s.")
    head = ["servers", "capacity, batches/s", "in time, batches/s", "share", "their p50, ms"]
    return "Beyond the capacity", text, table(head, rows), {}


def offered_section(results):
    lines = {title: results.keys(title.lower(), "offered") for title in ("Quorate", "etcd")}
    rows = [[number(ours[3]), *(milliseconds(results, key, column) for key in (theirs, ours) for column in ("p50_us", "p99_us"))]
            for ours, theirs in zip(*lines.values())]
    text = (f"{OFFERED_CLIENTS} clients send writes at a fixed rate. Beyond a system's capacity, they fall behind, and the "
            "latency grows for as long as the load lasts.")
    head = ["writes per second", "etcd p50, ms", "p99, ms", "Quorate p50, ms", "p99, ms"]
    return "Latency by load", text, table(head, rows), {"offered": ("latency, by writes per second", lines)}


def best(results, system, op, part="clients"):
    """For each number of clients, the number of connections with which the system was fastest."""
    found = {}
    for key in results.keys(system, part, op):
        found.setdefault(key[3], []).append(key)
    return {clients: max(keys, key=lambda key: results.median(key, "ops_per_sec")) for clients, keys in found.items()}


def clients_section(results):
    rows, pairs = [], {"put": [], "get": []}
    for title, op, theirs_op in (("put / add", "add", "put"), ("linearizable get", "get", "get")):
        all_theirs = best(results, "etcd", theirs_op)
        for clients, ours in best(results, "quorate", op).items():
            theirs = all_theirs[clients]
            pairs[theirs_op].append((ours, theirs))
            rows.append([title, number(clients), *cells(results, theirs), *cells(results, ours),
                         ratio(results, ours, theirs)])
    text = ("Three Quorate servers and three etcd members ran in turn. A write is a `put` in etcd, and an addition "
            "to a counter in Quorate. The clients of both systems shared a few HTTP/2 connections, or, in Quorate, each "
            "had its own HTTP/1.1 connection. The table shows the better result.")
    lines = {"Quorate": [ours for ours, _ in pairs["put"]], "etcd": [theirs for _, theirs in pairs["put"]]}
    return "Compared with etcd", text, table(BESIDE_ETCD, rows), {"clients": ("writes, by number of clients", lines)}


def tls_section(results):
    rows = []
    for clients, theirs in best(results, "etcd", "put", "tls").items():
        secured, follower, plain = (("quorate", "tls", "add", clients, name) for name in ("secured", "follower", "plain"))
        rows.append([number(clients), ratio(results, secured, plain), ratio(results, secured, plain, "cpu_us"),
                     ratio(results, secured, theirs), ratio(results, follower, theirs)])
    text = ("The table compares the adds of a secured cluster with those of a cluster without TLS, and with the "
            "puts of etcd with TLS and client certificates. Each client of Quorate keeps its own HTTP/1.1 connection. "
            "In the last column, they connect to a follower, while those of etcd stay at its leader.")
    head = ["clients", "ratio to no TLS", "CPU time, to no TLS", "ratio to etcd with TLS", "the same at a follower"]
    return "Writes with TLS", text, table(head, rows), {}


def coordination_section(results, part):
    title, text, cases = COORDINATION[part]
    rows = []
    for case in cases:
        ours = best(results, "quorate", case.op, part)[case.clients]
        for op, remark in ETCD_OPS[case.op].items():
            theirs = best(results, "etcd", op, part)[case.clients]
            rows.append([case.title + remark, number(case.clients), *cells(results, theirs), *cells(results, ours),
                         ratio(results, ours, theirs)])
    return title, text, table(BESIDE_ETCD, rows), {}


def expiry_section(results):
    columns = ("ops_per_sec", "p50_us", "p99_us", "p999_us")
    rows = [[number(key[3]), rounded(results.median(key, "work_secs")), *cells(results, key, columns)]
            for key in results.keys("quorate", "expiry")]
    text = ("The TTLs of all keys end at about the same moment, and no read finds a key after that. The "
            "table shows the time until the primary has removed the last row, and the adds of 64 clients to other "
            "counters in that time.")
    head = ["keys", "removed after s", "ops/s", "p50 µs", "p99 µs", "p99.9 µs"]
    return "Keys that expire together", text, table(head, rows), {}


def waiters_section(results):
    waiters = results.keys("quorate", "waiters")[0][3]
    titles = {"none": "none", "shared": f"{waiters:,} that share a lease", "own": f"{waiters:,} with a lease each"}
    keys = {title: ("quorate", "waiters", "add", waiters, case) for case, title in titles.items()}
    rows = [[title, *cells(results, key), ratio(results, key, keys["none"])] for title, key in keys.items()]
    text = ("64 clients add to counters. The waiters are tasks of one Rust client, each with a long poll for the "
            "same lock. Their leases have a TTL of 10 s, and are renewed. For each waiter, the cluster also has "
            f"{LEASES_PER_WAITER} leases that nobody renews.")
    return "Waiters and leases", text, table(["waiters", "ops/s", *MEASURES, "ratio to the first row"], rows), {}


def watchers_section(results):
    rows = []
    for watchers in sorted({key[3] for key in results.keys("etcd", "watchers")}):
        for kind, title in WATCHERS.items():
            system = "etcd" if kind == "etcd" else "quorate"
            watch, write = ((system, "watchers", op, watchers, kind) for op in ("watch", "write"))
            delays = cells(results, watch, ("p50_us", "p99_us"))
            rows.append([title, number(watchers), *delays, *cells(results, write, ("ops_per_sec",))])
    text = ("One key changes 20 times a second. Each watcher has its own connection, to the servers in turn. The delay "
            "counts from the write's start. The last column is a second run, in which 64 clients write other keys.")
    return "Watchers of one key", text, table(["system", "watchers", "p50 µs", "p99 µs", "writes/s"], rows), {}


def services_section(results):
    rows = [[SERVICES[key[2]], *cells(results, key)] for key in results.keys("quorate", "services")]
    text = "Three Quorate servers, with 64 clients."
    return "Batches and services", text, table(["operation", "per second", *MEASURES], rows), {}


def redis_section(results):
    rows = []
    for ours in sorted(results.keys("quorate", "redis"), key=lambda key: (key[2] != "INCR", key[4] != "P1", key[3])):
        theirs = ("redis", *ours[1:])
        rows.append([ours[2], number(ours[3]), ours[4][1:], *cells(results, theirs), *cells(results, ours),
                     ratio(results, ours, theirs)])
    head = ["command", "clients", "pipelined", "Redis ops/s", *MEASURES, "Quorate ops/s", *MEASURES, "ratio"]
    text = ("`redis-benchmark` sent commands to the Redis port of the primary of three Quorate servers, and to one "
            "Redis server with `appendfsync always`. Redis keeps one copy of the data, Quorate three. "
            "*Pipelined* is the number of commands that a client sends at once.")
    lines = {title: [key for key in results.keys(system, "redis", "INCR") if key[4] == "P1"]
             for title, system in (("Quorate", "quorate"), ("Redis", "redis"))}
    return "Compared with Redis", text, table(head, rows), {"redis": ("INCR, by number of clients", lines)}


def scripts_section(results):
    rows = []
    for limiter in results.keys("quorate", "scripts", "limiter"):
        plain = ("quorate", "scripts", "INCR", *limiter[3:])
        rows.append([number(limiter[3]), *cells(results, plain), *cells(results, limiter), ratio(results, limiter, plain)])
    text = ("64 clients of `redis-benchmark` sent `INCR` to the primary, or `EVALSHA` with the script of a rate limiter. "
            "The script calls `INCR` and `PTTL`, and `PEXPIRE` for a new key.")
    return "Redis scripts", text, table(["keys", "INCR ops/s", *MEASURES, "script ops/s", *MEASURES, "ratio"], rows), {}


def curve_section(results, part):
    title, name, text = CURVES[part]
    keys = results.keys("quorate", part)
    columns = ("ops_per_sec", "p50_us", "p99_us", "p999_us", "cpu_us")
    rows = [[number(key[3]), *cells(results, key, columns), ratio(results, key, keys[0])] for key in keys]
    head = [name, "ops/s", "p50 µs", "p99 µs", "p99.9 µs", "CPU µs", "ratio to the first row"]
    return title, text, table(head, rows), {part: (f"adds, by number of {name}", {"Quorate": keys})}


def features_section(results):
    rows = []
    for ours in results.keys("quorate", "features"):
        theirs = next((key for key in results.groups if key[0] != "quorate" and key[1:] == ours[1:]), None)
        if theirs:
            times = [results.values(key, "p50_us") for key in (ours, theirs)]
            worst = statistics.median(our / their for our, their in zip(*times))
            medians = (rounded(statistics.median(values)) for values in reversed(times))
            rows.append((worst, [ours[4], ours[2], theirs[0], *medians, spread(*times)]))
    head = ("interface", "feature", "compared with", "its µs", "Quorate µs", "ratio")
    return ("Each feature through each interface", "The time for one operation, or for one run of a command. With "
            "several calls in flight, it is the elapsed time divided by their number. A lower ratio is better, and the "
            "worst rows come first.", table(head, [row for _, row in sorted(rows, reverse=True)], texts=3), {})


SECTIONS = {"overview": overview_section, "features": features_section, "baseline": baseline_section, "clients": clients_section, "tls": tls_section,
            "paced": paced_section, "offered": offered_section, "overload": overload_section,
            **{part: partial(coordination_section, part=part) for part in COORDINATION},
            "services": services_section, "redis": redis_section, "scripts": scripts_section,
            "expiry": expiry_section, "waiters": waiters_section, "watchers": watchers_section,
            **{part: partial(curve_section, part=part) for part in CURVES}}


def runs_of(results, section):
    """The baseline has a section of its own, so that the book can leave it out."""
    if section == "baseline":
        return [run for run in results.runs("overview") if run["system"] == "baseline"]
    return [run for run in results.runs(section) if run["system"] != "baseline"]


def method(results, setting):
    """Says how the results were measured."""
    runs = [run for section in SECTIONS for run in runs_of(results, section)]
    systems, errors = {run["system"] for run in runs}, sum(run.get("errors") or 0 for run in runs)
    versions = ", ".join(version for name, version in setting.versions.items() if name in systems)
    parts = ",".join(dict.fromkeys(run["part"] for run in runs))
    return (f"*Measured with `scripts/compare.sh --parts {parts} {setting.flags}` {setting.machine}: {versions}. A sync "
            f"of 100 bytes took {rounded(results.median(SYNC, 'p50_us'))} µs. "
            f"{number(errors) if errors else 'No'} operations failed.*")


def page(results, setting):
    """The text of the results, and the plots that it shows: for each file name, its title and lines."""
    wrap = partial(textwrap.fill, width=100, break_on_hyphens=False)
    texts, plots = [], {}
    for section, make in SECTIONS.items():
        if runs_of(results, section):
            title, text, rows, drawn = make(results)
            plots.update(drawn)
            images = [f"![{caption}](plots/{name}.svg)" for name, (caption, _) in drawn.items()]
            texts += [f"## {title}", BEGIN.format(section), wrap(text), rows, *images, END]
    texts += ["## Method", BEGIN.format(METHOD), wrap(method(results, setting)), END]
    return "\n\n".join(texts) + "\n", plots


# The size of a plot, and of each of its two panels.
WIDTH, HEIGHT, PANEL, LEFT, TOP, BOTTOM = 800, 280, 400, 60, 50, 230
COLOURS = ("#0b62a4", "#c4511a")


def scale_end(highest):
    """The smallest of 1, 2, 2.5, 5, 10, 20, … that is not below the highest value."""
    unit = 10 ** (len(str(int(highest))) - 1)
    return next(step * unit for step in (1, 2, 2.5, 5, 10) if step * unit >= highest)


def linear(values):
    """The marks of an axis, and the position of a value on it, from 0 to 1."""
    top = scale_end(max(values))
    return [top * step / 4 for step in range(5)], lambda value: value / top


def logarithmic(values):
    """The same, with a mark for each power of ten."""
    low, high = math.floor(math.log10(min(values))), math.floor(math.log10(max(values))) + 1
    return [10 ** power for power in range(low, high + 1)], lambda value: (math.log10(value) - low) / (high - low)


# The two diagrams of a plot: their titles, columns and axes.
RATES = (("operations per second", "ops_per_sec", linear), ("CPU time of the servers per operation, µs", "cpu_us", linear))
LATENCIES = (("p50, µs", "p50_us", logarithmic), ("p99, µs", "p99_us", logarithmic))


def short(value):
    """Formats 12500 as 12.5k."""
    for limit, letter in ((1e6, "M"), (1e3, "k")):
        if value >= limit:
            return f"{value / limit:g}{letter}"
    return f"{value:g}"


def panel(results, left, title, column, axis, lines):
    """One diagram. The points have equal distances; a vertical bar shows the lowest and the highest
    round."""
    marks, position = axis([value for keys in lines.values() for key in keys for value in results.values(key, column)])
    points = sorted({key[3] for keys in lines.values() for key in keys})
    at = {point: left + LEFT + 20 + index * (PANEL - LEFT - 50) / max(1, len(points) - 1)
          for index, point in enumerate(points)}
    height = lambda value: BOTTOM - position(value) * (BOTTOM - TOP)
    drawn = [f'<text x="{left + LEFT}" y="36" font-weight="bold">{escape(title)}</text>']
    for value in marks:
        drawn.append(f'<path d="M{left + LEFT} {height(value):.1f}H{left + PANEL - 10}" stroke="#ddd"/>'
                     f'<text x="{left + LEFT - 6}" y="{height(value) + 4:.1f}" text-anchor="end">{short(value)}</text>')
    drawn += [f'<text x="{at[point]:.1f}" y="{BOTTOM + 18}" text-anchor="middle">{short(point)}</text>'
              for point in points]
    for colour, keys in zip(COLOURS, lines.values()):
        places = [(at[key[3]], height(results.median(key, column))) for key in keys]
        drawn.append(f'<polyline points="{" ".join(f"{x:.1f},{y:.1f}" for x, y in places)}" fill="none" '
                     f'stroke="{colour}" stroke-width="2"/>')
        for key, (x, y) in zip(keys, places):
            values = results.values(key, column)
            drawn.append(f'<path d="M{x:.1f} {height(min(values)):.1f}V{height(max(values)):.1f}" stroke="{colour}"/>'
                         f'<circle cx="{x:.1f}" cy="{y:.1f}" r="3.5" fill="{colour}"/>')
    return drawn


def plot(results, title, lines, diagrams):
    """An SVG with two diagrams."""
    drawn = [f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {HEIGHT}" font-family="sans-serif" '
             'font-size="12">', f'<rect width="{WIDTH}" height="{HEIGHT}" fill="white"/>',
             f'<text x="{LEFT}" y="16" fill="#555">{escape(title)}</text>']
    for index, (name, colour) in enumerate(zip(lines, COLOURS)):
        x = PANEL + LEFT + index * 90
        drawn.append(f'<rect x="{x}" y="7" width="10" height="10" fill="{colour}"/>'
                     f'<text x="{x + 15}" y="16">{escape(name)}</text>')
    for left, diagram in zip((0, PANEL), diagrams):
        drawn += panel(results, left, *diagram, lines)
    return "\n".join([*drawn, "</svg>"]) + "\n"


def write(results, setting, directory):
    """Writes results.md and the plots."""
    text, plots = page(results, setting)
    shutil.rmtree(directory / "plots", ignore_errors=True)
    (directory / "plots").mkdir()
    for name, (title, lines) in plots.items():
        image = plot(results, title, lines, LATENCIES if name == "offered" else RATES)
        (directory / "plots" / f"{name}.svg").write_text(image, encoding="utf-8")
    (directory / "results.md").write_text(text, encoding="utf-8")


def publish(directory, book):
    """Replaces the results of each part that was measured, and that the book's page about performance
    shows. Copies its plot and its runs, too. If the page keeps other parts, it also keeps their method, and each
    new part gets a note of its own."""
    directory, target = Path(directory), book / "performance.md"
    if not (directory / "results.md").exists():
        raise Failed(f"there are no results in {directory}: run compare.sh first")
    blocks = {found[1]: found[0] for found in BLOCK.finditer((directory / "results.md").read_text(encoding="utf-8"))}
    text = target.read_text(encoding="utf-8")
    shown = [part for part in BLOCK.findall(text) if part != METHOD]
    parts = [part for part in shown if part in blocks]
    if not parts:
        raise Failed(f"{target} shows none of the parts in {directory}: add the lines {BEGIN.format('PART')} and {END}")
    if parts != shown:
        note = blocks[METHOD].removeprefix(BEGIN.format(METHOD)).lstrip()
        blocks = {part: blocks[part].removesuffix(END) + note for part in parts}
    target.write_text(BLOCK.sub(lambda found: blocks.get(found[1], found[0]), text), encoding="utf-8")
    (book / "plots").mkdir(exist_ok=True)
    head, *runs = (directory / "runs.tsv").read_text(encoding="utf-8").splitlines(keepends=True)
    for part in parts:
        own = [run for run in runs if run.split("\t")[COLUMNS.index("part")] == part]
        (book / "plots" / f"{part}.tsv").write_text("".join([head, *own]), encoding="utf-8")
        for image in (directory / "plots").glob(f"{part}.svg"):
            shutil.copy(image, book / "plots")
    print(f"Wrote {', '.join(parts)} to {target} and {book / 'plots'}; now review the changes.")
