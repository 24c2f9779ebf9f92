"""Tests of this folder. Run: python3 -B -m unittest discover scripts/compare"""

import os
import socket
import tempfile
import unittest
import xml.etree.ElementTree as xml
from argparse import Namespace
from pathlib import Path
from unittest import mock

import environment
import report
from comparison import Comparison
from links import Links
from rows import ROWS
from systems import Failed, cpu_rate

HERE = report.Setting("--rounds 3", "here", {"quorate": "quorate 1", "baseline": "quorate 0", "etcd": "etcd 3"})


def run(system, part, op, point, rate, variant="", **more):
    key = dict(zip(report.KEY, (system, part, op, point, variant)))
    return {**key, "ops_per_sec": rate, "p50_us": 1e6 / rate, "p99_us": 2e6 / rate, "errors": 0, "cpu_us": 20.0, **more}


def sync(us=120.0):
    return {**dict(zip(report.KEY, report.SYNC)), "p50_us": us}


class SlowLinks(unittest.TestCase):
    def test_bytes_and_the_end_arrive_in_order(self):
        with socket.create_server(("127.0.0.1", 0)) as listener, mock.patch("links.DISTANCE", -listener.getsockname()[1]):
            links, port = Links(), listener.getsockname()[1]
            links.to(port)
            with socket.create_connection(links.relays[port].sockets[0].getsockname()) as client:
                for number in range(200):
                    client.sendall(bytes([number]))
            with listener.accept()[0] as server, server.makefile("rb") as received:
                self.assertEqual(received.read(), bytes(range(200)))


class Tables(unittest.TestCase):
    def test_shows_the_median_of_the_rounds_and_counts_errors(self):
        rates = (1_000, 9_000, 3_000)
        runs = [sync() for _ in rates] + [run("quorate", "watches", "add", 100, rate, errors=2) for rate in rates]
        text, _ = report.page(report.Results(runs), HERE)
        self.assertIn("| 100 | 3,000 | 330 | 670 | – | 20 |", text)
        self.assertIn("--parts watches --rounds 3` here: quorate 1. A sync", text.replace("\n", " "))
        self.assertIn("6 operations failed", text.replace("\n", " "))

    def test_compares_the_faster_variants(self):
        runs = [sync(), run("etcd", "clients", "put", 64, 2_000, "1-conn"),
                run("etcd", "clients", "put", 64, 4_000, "8-conn"),
                run("quorate", "clients", "add", 64, 10_000, "4-conn"), run("quorate", "clients", "add", 64, 9_000),
                run("etcd", "clients", "get", 64, 5_000, "1-conn"),
                run("quorate", "clients", "get", 64, 20_000)]
        text, plots = report.page(report.Results(runs), HERE)
        self.assertIn("| put / add | 64 | 4,000 |", text)
        self.assertIn("**2.5x**", text)
        self.assertEqual(list(plots), ["clients"])

    def test_compares_each_case_of_locks_with_the_same_case_in_etcd(self):
        runs = [sync(), run("etcd", "locks", "lock", 64, 1_000, "1-conn"), run("quorate", "locks", "lock", 64, 9_000),
                run("etcd", "locks", "lock", 64, 2_000, "8-conn"), run("etcd", "locks", "recipe", 64, 3_000, "1-conn"),
                run("etcd", "locks", "lock", 16, 200, "1-conn"), run("etcd", "locks", "recipe", 16, 500, "1-conn"),
                run("quorate", "locks", "lock", 16, 1_000)]
        text, _ = report.page(report.Results(runs), HERE)
        self.assertRegex(text, r"each client \(etcd's service\) \| 64 \| 2,000 .* \*\*4.5x")
        self.assertRegex(text, r"each client \(tuned recipe\) \| 64 \| 3,000 .* \*\*3.0x")
        self.assertRegex(text, r"handed over \(etcd's service\) \| 16 \| 200 .* \*\*5.0x")
        self.assertRegex(text, r"handed over \(tuned recipe\) \| 16 \| 500 .* \*\*2.0x")

    def test_shows_what_other_work_costs_the_adds(self):
        waiters = {"own": 700, "shared": 900, "none": 1_000}
        runs = [sync(), *(run("quorate", "waiters", "add", 10_000, rate, case) for case, rate in waiters.items()),
                run("quorate", "expiry", "add", 1_000_000, 500, work_secs=12.34)]
        text, _ = report.page(report.Results(runs), HERE)
        self.assertRegex(text, r"\| 10,000 that share a lease \| 900 .* \*\*0.90x")
        self.assertRegex(text, r"\| 10,000 with a lease each \| 700 .* \*\*0.70x")
        self.assertIn("| 1,000,000 | 12 | 500 | 2,000 | 4,000 |", text)

    def test_compares_the_latency_that_matters_for_each_paced_load(self):
        runs = [sync(), run("etcd", "paced", "write", 500, 500, p50_us=24_000),
                run("quorate", "paced", "write", 500, 500, p50_us=26_400),
                run("etcd", "paced", "write", 5_000, 5_000, p99_us=184_000),
                run("quorate", "paced", "write", 5_000, 5_000, p99_us=9_200),
                run("nats", "paced", "write", 5_000, 5_000, p99_us=4_600, load_us=7)]
        text, _ = report.page(report.Results(runs), HERE)
        self.assertIn("p50 | etcd | 24 | 26 | **1.1x** |", text)
        self.assertIn("p99 | etcd | 180 | 9.2 | **0.05x** |", text)
        self.assertIn("p99 | NATS | 4.6 | 9.2 | **2.0x** | 4.6 / 9.2 | 7.0 / – |", text)

    def test_shows_the_share_of_the_capacity_that_is_answered_in_time(self):
        runs = [sync(), run("quorate", "overload", "batch", 100, 4_000, "capacity"),
                run("quorate", "overload", "batch", 100, 3_000, "beyond", p50_us=250_000)]
        text, _ = report.page(report.Results(runs), HERE)
        self.assertIn("| Quorate | 4,000 | 3,000 | **0.75x** | 250 |", text)

    def test_compares_a_script_with_incr_on_as_many_keys(self):
        rates = {("INCR", 1): 2_000, ("limiter", 1): 1_000, ("INCR", 1_000): 4_000, ("limiter", 1_000): 3_000}
        runs = [sync(), *(run("quorate", "scripts", op, keys, rate) for (op, keys), rate in rates.items())]
        text, _ = report.page(report.Results(runs), HERE)
        self.assertRegex(text, r"\| 1 \| 2,000 .* \*\*0.50x")
        self.assertRegex(text, r"\| 1,000 \| 4,000 .* \*\*0.75x")

    def test_prose_wraps_and_points_are_in_order(self):
        runs = [sync(), *(run("quorate", "rows", "add", rows, 50_000) for rows in (1_000_000, 1_000, 100_000))]
        text, _ = report.page(report.Results(runs), HERE._replace(machine="on a large machine, " * 9))
        self.assertTrue(all(len(line) <= 100 for line in text.splitlines() if not line.startswith(("|", "!"))), text)
        places = [text.index(f"\n| {rows} |") for rows in ("1,000", "100,000", "1,000,000")]
        self.assertEqual(places, sorted(places))


class Overview(unittest.TestCase):
    def page(self, title, values):
        """The results, if each system, or each pair of a system and a moment, has these values in a row."""
        row = next(row for row in ROWS if row.title == title)
        runs = [{**dict(zip(report.KEY, row.key(*name.split()))), "cpu_us": 20.0, row.column: value}
                for name, turns in values.items() for value in turns]
        return report.page(report.Results([sync(), *runs]), HERE)[0]

    def test_compares_each_turn_with_its_neighbour(self):
        # The medians of the two systems would give 3x.
        text = self.page("add, 64 clients", {"etcd": (100, 200, 400), "quorate": (500, 600, 2_400)})
        self.assertIn("| add, 64 clients | etcd | 200/s | 600/s | **5.0x** (3.0–6.0) |", text)
        self.assertNotIn("baseline", text)

    def test_shows_the_tail_and_the_cost_of_the_generator_of_both_systems(self):
        runs = [sync(), run("nats", "overview", "add", 64, 2_000, "nats-1", p99_us=3_000, load_us=4),
                run("quorate", "overview", "add", 64, 4_000, "nats-1", p99_us=5_000, load_us=9)]
        text, _ = report.page(report.Results(runs), HERE)
        self.assertIn("| add, 64 clients | NATS | 2,000/s | 4,000/s | **2.0x** | 3.0 / 5.0 | 20 | 4.0 / 9.0 |", text)

    def test_an_outlier_does_not_widen_the_quartiles(self):
        self.assertEqual(report.spread([1, 4, 4, 5, 6, 6, 90], [1] * 7), "**5.0x** (4.0–6.0)")

    def test_compares_the_baseline_with_the_peer_and_the_current_binary(self):
        text = self.page("add, 1 client, p50", {"etcd": [1_000], "quorate": [400], "baseline": [500]})
        self.assertIn("| etcd | 1,000 µs | 400 µs | **0.40x** |", text)
        self.assertIn("| etcd | 500 µs | **0.50x** | **0.80x** | **1.0x** |", text)

    def test_compares_a_million_counters_with_a_thousand_before_and_after(self):
        text = self.page("the same in batches", {"quorate before": [4], "quorate": [15], "quorate after": [6]})
        self.assertIn("| 1,000 counters | 5.0 µs | 15 µs | **3.0x** |", text)

    def test_derives_the_ceiling_from_the_serial_thread(self):
        text = self.page("serial thread, 64 clients", {"quorate": (7, 8, 10)})
        self.assertIn("| 8.0 µs (7.0–10) | 120,000 adds/s |", text)

    def test_systems_go_first_equally_often(self):
        comparison = Comparison(Namespace(secs=2), {})
        comparison.round = 1
        self.assertEqual("".join(comparison.turns("abc")), "abccbaabccba")


class EtcdVersion(unittest.TestCase):
    def test_takes_the_newest_in_the_path_and_marks_an_old_one(self):
        with tempfile.TemporaryDirectory() as name:
            old, new = (Path(name, version, "etcd") for version in ("3.4.23", "3.10.1"))
            for program in (old, new):
                program.parent.mkdir()
                program.write_text(f"#!/bin/sh\necho etcd Version: {program.parent.name}\n")
                program.chmod(0o755)
            with mock.patch.dict(os.environ, PATH=f"{old.parent}:{new.parent}"):
                self.assertEqual(environment.newest_etcd(), str(new))
            self.assertEqual(environment.describe_systems({"etcd": new}), {"etcd": "etcd 3.10.1"})
            self.assertIn("older than 3.5", environment.describe_systems({"etcd": old})["etcd"])


class Files(unittest.TestCase):
    def test_publishes_only_the_parts_that_were_measured_and_that_the_page_shows(self):
        with tempfile.TemporaryDirectory() as name:
            results, book = Path(name, "results"), Path(name, "book")
            results.mkdir()
            book.mkdir()
            runs = [sync(), *(run("quorate", part, "add", point, 50_000 / point)
                              for part in ("servers", "flight") for point in (3, 5, 7))]
            report.write(report.Results(runs), HERE, results)
            (results / "runs.tsv").write_text("head\n1\tquorate\tservers\tadd\n1\tquorate\tflight\tadd\n")
            page, kept = book / "performance.md", f"{report.BEGIN.format('tls')}\nkept\n{report.END}\n"
            page.write_text(kept, encoding="utf-8")
            self.assertRaises(Failed, report.publish, results, book)

            page.write_text(f"# Title\n{report.BEGIN.format('servers')}\nold\n{report.END}\n{kept}", encoding="utf-8")
            for _ in range(2):
                report.publish(results, book)
            text = page.read_text(encoding="utf-8")
            self.assertTrue(text.startswith(f"# Title\n{report.BEGIN.format('servers')}\n\n64 clients"), text)
            self.assertTrue(text.endswith(f"failed.*\n\n{report.END}\n{kept}"), text)
            self.assertEqual(sorted(os.listdir(book / "plots")), ["servers.svg", "servers.tsv"])
            self.assertEqual((book / "plots/servers.tsv").read_text(), "head\n1\tquorate\tservers\tadd\n")
            image = xml.parse(book / "plots/servers.svg").getroot()
            self.assertEqual(len(image.findall("{*}circle")), 6)

    def test_a_page_whose_parts_are_all_new_has_one_note_on_the_method(self):
        with tempfile.TemporaryDirectory() as name:
            runs = [sync(), *(run("quorate", part, "add", 3, 1_000) for part in ("servers", "flight"))]
            report.write(report.Results(runs), HERE, Path(name))
            Path(name, "runs.tsv").write_text("head\n")
            page = Path(name, "book/performance.md")
            page.parent.mkdir()
            blocks = (f"{report.BEGIN.format(part)}\nstale\n{report.END}\n" for part in ("servers", "flight", "method"))
            page.write_text("".join(blocks), encoding="utf-8")
            report.publish(name, page.parent)
            text = page.read_text(encoding="utf-8")
            self.assertEqual((text.count("Measured with"), text.count("stale")), (1, 0), text)

    def test_the_page_of_the_book_has_marks_of_known_parts(self):
        text = (Path(__file__).parents[2] / "docs/book/src/performance.md").read_text(encoding="utf-8")
        parts = report.BLOCK.findall(text)
        self.assertIn("overview", parts)
        self.assertLessEqual(set(parts), {*report.SECTIONS, report.METHOD})
        self.assertEqual(len(parts), text.count(report.END))


class CpuTime(unittest.TestCase):
    def test_counts_only_the_measurement(self):
        # The servers use 9 s of CPU time in 1 s of preparation, 2 s per second in a measurement of 5 s,
        # and none until the load generator exits 0.2 s later.
        used = lambda time: 9 * min(time, 1) + 2 * min(max(time - 1, 0), 5)
        samples = [(100 + tenth / 10, used(tenth / 10)) for tenth in range(63)]
        self.assertAlmostEqual(cpu_rate(samples, 5), 2)
        self.assertIsNone(cpu_rate([samples[0], samples[-1]], 5))


class Scale(unittest.TestCase):
    def test_the_highest_value_fits(self):
        for highest, end in ((1, 1), (7.5, 10), (20.1, 25), (100, 100), (43_000, 50_000), (999_999, 1_000_000)):
            self.assertEqual(report.scale_end(highest), end)

    def test_a_logarithmic_axis_spans_whole_powers_of_ten(self):
        marks, position = report.logarithmic([1_800, 950_000])
        self.assertEqual(marks, [1_000, 10_000, 100_000, 1_000_000])
        self.assertAlmostEqual(position(10_000), 1 / 3)


if __name__ == "__main__":
    unittest.main()
