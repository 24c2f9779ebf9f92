"""Turns the runs into tables and plots, and puts them into the book."""

import shutil
import statistics
import textwrap
from collections import namedtuple
from functools import partial
from html import escape
from pathlib import Path

from systems import Failed

KEY = ("system", "part", "op", "point", "variant")
COLUMNS = ("round", *KEY, "ops_per_sec", "p50_us", "p99_us", "p999_us", "errors", "cpu_us", "load_cores",
           "work_secs")
# The key of the time that a sync takes, which each round measures.
SYNC = ("disk", "disk", "sync", 1, "")
BEGIN, END = "<!-- results of scripts/compare.sh -->", "<!-- end of the results -->"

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
# What is compared with an older binary: the operation, and how many of them a client sends at once.
BASELINE = {("add", 1): "add", ("add", 1_000): "1,000 adds in a batch",
            ("INCR", 1): "`INCR`", ("INCR", 16): "16 `INCR` in a pipeline"}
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

    def errors(self):
        return sum(run.get("errors") or 0 for runs in self.groups.values() for run in runs)

    def rounds(self):
        return len(self.groups.get(SYNC, []))


def number(value, digits=0):
    return "–" if value is None else f"{value:,.{digits}f}"


def table(head, rows):
    """A Markdown table whose first column is text, and the others are numbers."""
    lines = [head, ["---", *["---:"] * (len(head) - 1)], *rows]
    text = "\n".join(f"| {' | '.join(line)} |" for line in lines)
    return text.replace("| --- |", "|---|").replace(" ---: |", "---:|")


def cells(results, key, columns=("ops_per_sec", "p50_us", "p99_us", "cpu_us")):
    return [number(results.median(key, column), int(column == "cpu_us")) for column in columns]


def ratio(results, ours, theirs):
    return f"**{results.median(ours, 'ops_per_sec') / results.median(theirs, 'ops_per_sec'):.2f}x**"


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
        secured, plain = (("quorate", "tls", "add", clients, variant) for variant in ("secured", "plain"))
        for title, key in (("etcd with TLS", theirs), ("Quorate, secured", secured), ("Quorate, not secured", plain)):
            rows.append([title, number(clients), *cells(results, key), ratio(results, key, theirs)])
    text = ("In etcd, all connections used TLS with client certificates. In the secured Quorate cluster, all "
            "connections used TLS, and each request had a token. Each client of Quorate kept its own HTTP/1.1 "
            "connection open.")
    return "Writes with TLS", text, table(["system", "clients", "ops/s", *MEASURES, "ratio to etcd"], rows), {}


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
    rows = [[number(key[3]), number(results.median(key, "work_secs"), 1), *cells(results, key, columns)]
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


def baseline_section(results):
    def paired(column, old, new):
        ratios = [after / before for before, after in zip(results.values(old, column), results.values(new, column))]
        low, median, high = statistics.quantiles(ratios)
        return f"**{median:.3f}x** ({low:.2f} to {high:.2f})"

    rows = []
    for op, size in sorted({key[2:4] for key in results.keys("quorate", "baseline")}, key=list(BASELINE).index):
        old, new = (("quorate", "baseline", op, size, program) for program in ("baseline", "quorate"))
        rows.append([BASELINE[op, size], paired("ops_per_sec", old, new), paired("cpu_us", old, new)])
    text = ("64 clients add to counters. A cluster of each binary got the load in turns of 1 s. The table compares "
            "each turn of the current binary with that of the baseline: the median, and the quartiles.")
    return "Compared with an older binary", text, table(["request", "ops/s", "CPU time"], rows), {}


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


SECTIONS = {"clients": clients_section, "tls": tls_section,
            **{part: partial(coordination_section, part=part) for part in COORDINATION},
            "services": services_section, "redis": redis_section, "scripts": scripts_section,
            "expiry": expiry_section, "waiters": waiters_section, "baseline": baseline_section}


def headline(results):
    add, get = (best(results, "quorate", op).get(64) for op in ("add", "get"))
    if not add or not get:
        return ""
    return (f"Three servers on one machine executed {number(results.median(add, 'ops_per_sec'))} writes or "
            f"{number(results.median(get, 'ops_per_sec'))} linearizable reads per second for 64 clients.")


def page(results, environment, secs):
    """The text of the results, and the plots that it shows: for each file name, its title and lines."""
    rounds = results.rounds()
    method = (f"Each number is the median of {rounds} rounds" if rounds > 1 else "Each number is from one round") + (
        f" of {secs} s. Each client waits for a reply before it sends the next request, and each write is on disk "
        "before its reply. *p50* is the median time of a request; 1 % of the requests took longer than *p99*. *CPU* is "
        "the CPU time of all servers for one operation. The load generator ran on the same machine. "
        f"{number(results.errors()) if results.errors() else 'No'} operations failed.")
    disk = f"To append 100 bytes to a file and to sync them took {number(results.median(SYNC, 'p50_us'))} µs."
    texts, plots = [headline(results), method, f"{environment} {disk}"], {}
    measured = {key[1] for key in results.groups}
    for part in (*SECTIONS, *CURVES):
        if part not in measured:
            continue
        title, text, rows, drawn = SECTIONS[part](results) if part in SECTIONS else curve_section(results, part)
        plots.update(drawn)
        images = [f"![{caption}](plots/{name}.svg)" for name, (caption, _) in drawn.items()]
        texts += [f"## {title}", text, rows, *images]
    is_prose = lambda text: text[:1] not in ("|", "#", "!")
    wrapped = [textwrap.fill(text, 100, break_on_hyphens=False) if is_prose(text) else text for text in texts if text]
    return "\n\n".join(wrapped) + "\n", plots


# The size of a plot, and of each of its two panels.
WIDTH, HEIGHT, PANEL, LEFT, TOP, BOTTOM = 800, 280, 400, 60, 50, 230
COLOURS = ("#0b62a4", "#c4511a")


def scale_end(highest):
    """The smallest of 1, 2, 2.5, 5, 10, 20, … that is not below the highest value."""
    unit = 10 ** (len(str(int(highest))) - 1)
    return next(step * unit for step in (1, 2, 2.5, 5, 10) if step * unit >= highest)


def short(value):
    """Formats 12500 as 12.5k."""
    for limit, letter in ((1e6, "M"), (1e3, "k")):
        if value >= limit:
            return f"{value / limit:g}{letter}"
    return f"{value:g}"


def panel(results, left, title, column, lines):
    """One diagram. The points have equal distances; a vertical bar shows the lowest and the highest
    round."""
    top = scale_end(max(max(results.values(key, column)) for keys in lines.values() for key in keys))
    points = sorted({key[3] for keys in lines.values() for key in keys})
    at = {point: left + LEFT + 20 + index * (PANEL - LEFT - 50) / max(1, len(points) - 1)
          for index, point in enumerate(points)}
    height = lambda value: BOTTOM - value / top * (BOTTOM - TOP)
    drawn = [f'<text x="{left + LEFT}" y="36" font-weight="bold">{escape(title)}</text>']
    for step in range(5):
        value = top * step / 4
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


def plot(results, title, lines):
    """An SVG with two diagrams: throughput, and CPU time."""
    drawn = [f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {HEIGHT}" font-family="sans-serif" '
             'font-size="12">', f'<rect width="{WIDTH}" height="{HEIGHT}" fill="white"/>',
             f'<text x="{LEFT}" y="16" fill="#555">{escape(title)}</text>']
    for index, (name, colour) in enumerate(zip(lines, COLOURS)):
        x = PANEL + LEFT + index * 90
        drawn.append(f'<rect x="{x}" y="7" width="10" height="10" fill="{colour}"/>'
                     f'<text x="{x + 15}" y="16">{escape(name)}</text>')
    drawn += panel(results, 0, "operations per second", "ops_per_sec", lines)
    drawn += panel(results, PANEL, "CPU time of the servers per operation, µs", "cpu_us", lines)
    return "\n".join([*drawn, "</svg>"]) + "\n"


def write(results, environment, secs, directory):
    """Writes results.md and the plots."""
    text, plots = page(results, environment, secs)
    shutil.rmtree(directory / "plots", ignore_errors=True)
    (directory / "plots").mkdir()
    for name, (title, lines) in plots.items():
        (directory / "plots" / f"{name}.svg").write_text(plot(results, title, lines), encoding="utf-8")
    (directory / "results.md").write_text(text, encoding="utf-8")


def publish(directory, book):
    """Replaces the results in the book's page about performance."""
    source, target = Path(directory) / "results.md", book / "performance.md"
    if not source.exists():
        raise Failed(f"there are no results in {directory}: run compare.sh first")
    before, found, rest = target.read_text(encoding="utf-8").partition(BEGIN)
    _, closed, after = rest.partition(END)
    if not found or not closed:
        raise Failed(f"{target} needs the lines {BEGIN} and {END} around its results")
    text = source.read_text(encoding="utf-8")
    target.write_text(f"{before}{BEGIN}\n\n{text}\n{END}{after}", encoding="utf-8")
    shutil.rmtree(book / "plots", ignore_errors=True)
    shutil.copytree(source.parent / "plots", book / "plots")
    shutil.copy(source.parent / "runs.tsv", book / "plots")
    print(f"Wrote {target} and {book / 'plots'}; now review the changes.")
