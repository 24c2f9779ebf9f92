"""Tests of this folder. Run: python3 -B -m unittest discover scripts/compare"""

import tempfile
import unittest
import xml.etree.ElementTree as xml
from pathlib import Path

import report
from systems import cpu_rate


def run(system, part, op, point, rate, variant="", **more):
    key = dict(zip(report.KEY, (system, part, op, point, variant)))
    return {**key, "ops_per_sec": rate, "p50_us": 1e6 / rate, "p99_us": 2e6 / rate, "errors": 0, "cpu_us": 20.0, **more}


def sync(us=120.0):
    return {**dict(zip(report.KEY, report.SYNC)), "p50_us": us}


class Tables(unittest.TestCase):
    def test_shows_the_median_of_the_rounds_and_counts_errors(self):
        rates = (1_000, 9_000, 3_000)
        runs = [sync() for _ in rates] + [run("quorate", "watches", "add", 100, rate, errors=2) for rate in rates]
        text, _ = report.page(report.Results(runs), "Here.", 5)
        self.assertIn("| 100 | 3,000 | 333 | 667 | – | 20.0 |", text)
        self.assertIn("median of 3 rounds of 5 s", text)
        self.assertIn("6 operations failed", text.replace("\n", " "))

    def test_compares_the_faster_variants(self):
        runs = [sync(), run("etcd", "clients", "put", 64, 2_000, "1-conn"),
                run("etcd", "clients", "put", 64, 4_000, "8-conn"),
                run("quorate", "clients", "add", 64, 10_000, "4-conn"), run("quorate", "clients", "add", 64, 9_000),
                run("etcd", "clients", "get", 64, 5_000, "1-conn"),
                run("quorate", "clients", "get", 64, 20_000)]
        text, plots = report.page(report.Results(runs), "Here.", 5)
        self.assertIn("| put / add | 64 | 4,000 |", text)
        self.assertIn("**2.50x**", text)
        self.assertTrue(text.startswith("Three servers on one machine executed 10,000 writes or 20,000"), text)
        self.assertEqual(list(plots), ["clients"])

    def test_compares_each_case_of_locks_with_the_same_case_in_etcd(self):
        runs = [sync(), run("etcd", "locks", "lock", 64, 1_000, "1-conn"), run("quorate", "locks", "lock", 64, 9_000),
                run("etcd", "locks", "lock", 64, 2_000, "8-conn"), run("etcd", "locks", "recipe", 64, 3_000, "1-conn"),
                run("etcd", "locks", "lock", 16, 200, "1-conn"), run("etcd", "locks", "recipe", 16, 500, "1-conn"),
                run("quorate", "locks", "lock", 16, 1_000)]
        text, _ = report.page(report.Results(runs), "Here.", 5)
        self.assertRegex(text, r"each client \(etcd's service\) \| 64 \| 2,000 .* \*\*4.50x")
        self.assertRegex(text, r"each client \(tuned recipe\) \| 64 \| 3,000 .* \*\*3.00x")
        self.assertRegex(text, r"handed over \(etcd's service\) \| 16 \| 200 .* \*\*5.00x")
        self.assertRegex(text, r"handed over \(tuned recipe\) \| 16 \| 500 .* \*\*2.00x")

    def test_shows_what_other_work_and_a_newer_binary_cost_the_adds(self):
        waiters = {"own": 700, "shared": 900, "none": 1_000}
        runs = [sync(), *(run("quorate", "waiters", "add", 10_000, rate, case) for case, rate in waiters.items()),
                run("quorate", "expiry", "add", 1_000_000, 500, work_secs=12.34),
                *(run("quorate", "baseline", "add", 1, rate, "baseline") for rate in (1_000, 2_000, 500)),
                *(run("quorate", "baseline", "add", 1, rate, "quorate", cpu_us=20.6) for rate in (900, 1_960, 550))]
        text, _ = report.page(report.Results(runs), "Here.", 5)
        self.assertRegex(text, r"\| 10,000 that share a lease \| 900 .* \*\*0.90x")
        self.assertRegex(text, r"\| 10,000 with a lease each \| 700 .* \*\*0.70x")
        self.assertIn("| 1,000,000 | 12.3 | 500 | 2,000 | 4,000 |", text)
        self.assertIn("| add | **0.980x** (0.90 to 1.10) | **1.030x** (1.03 to 1.03) |", text)

    def test_compares_a_script_with_incr_on_as_many_keys(self):
        rates = {("INCR", 1): 2_000, ("limiter", 1): 1_000, ("INCR", 1_000): 4_000, ("limiter", 1_000): 3_000}
        runs = [sync(), *(run("quorate", "scripts", op, keys, rate) for (op, keys), rate in rates.items())]
        text, _ = report.page(report.Results(runs), "Here.", 5)
        self.assertRegex(text, r"\| 1 \| 2,000 .* \*\*0.50x")
        self.assertRegex(text, r"\| 1,000 \| 4,000 .* \*\*0.75x")

    def test_prose_wraps_and_points_are_in_order(self):
        runs = [sync(), *(run("quorate", "rows", "add", rows, 50_000) for rows in (1_000_000, 1_000, 100_000))]
        text, _ = report.page(report.Results(runs), "A long sentence about the machine. " * 9, 1)
        self.assertTrue(all(len(line) <= 100 for line in text.splitlines() if not line.startswith(("|", "!"))), text)
        places = [text.index(f"\n| {rows} |") for rows in ("1,000", "100,000", "1,000,000")]
        self.assertEqual(places, sorted(places))


class Files(unittest.TestCase):
    def test_publishes_the_results_between_the_marks(self):
        with tempfile.TemporaryDirectory() as name:
            results, book = Path(name, "results"), Path(name, "book")
            results.mkdir()
            book.mkdir()
            page = book / "performance.md"
            page.write_text(f"# Title\n\n{report.BEGIN}\n\nold\n\n{report.END}\n\nafter\n", encoding="utf-8")
            runs = [sync(), *(run("quorate", "servers", "add", servers, 50_000 / servers) for servers in (3, 5, 7))]
            report.write(report.Results(runs), "Here.", 5, results)
            (results / "runs.tsv").touch()
            for _ in range(2):
                report.publish(results, book)
            text = page.read_text(encoding="utf-8")
            self.assertTrue(text.startswith(f"# Title\n\n{report.BEGIN}\n\nEach number"), text)
            self.assertTrue(text.endswith(f"plots/servers.svg)\n\n{report.END}\n\nafter\n"), text)
            self.assertNotIn("old", text)
            self.assertTrue((book / "plots/runs.tsv").exists())
            image = xml.parse(book / "plots/servers.svg").getroot()
            self.assertEqual(len(image.findall("{*}circle")), 6)

    def test_the_page_of_the_book_has_the_marks(self):
        text = (Path(__file__).parents[2] / "docs/book/src/performance.md").read_text(encoding="utf-8")
        self.assertLess(0, text.find(report.BEGIN))
        self.assertLess(text.find(report.BEGIN), text.find(report.END))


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


if __name__ == "__main__":
    unittest.main()
