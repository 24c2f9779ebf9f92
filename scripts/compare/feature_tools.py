"""The rows of the part features that go through the command line. Each times whole processes."""

from __future__ import annotations

import json
import os
import statistics
import subprocess
import time
from base64 import b64encode
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from comparison import Comparison
from feature_rows import LARGE, Feature
from systems import CONNECTIONS, ETCD_PORT, START_TIMEOUT, Etcd, Failed, Quorate, clean_environment, run

# The default of etcd's --max-txn-ops.
PUTS_AT_ONCE = 128
MANY_KEYS = 200_000
RESTORED_PORT = 26000
# A quick command runs this often, and its median counts.
REPEATS = 9
JOBS = 300
DEAD_LETTERS = 20_000

Words = Sequence[object]
# Runs a command, and returns its time in seconds.
Turn = Callable[[], float]
Row = tuple[Feature, dict[str, Turn]]


def beside_etcd(comparison: Comparison, name: str) -> Path:
    return Path(comparison.programs["etcd"]).with_name(name)


def leader_of(comparison: Comparison, etcd: Etcd) -> str:
    members = json.loads(run(beside_etcd(comparison, "etcdctl"), "--endpoints", etcd.urls, "endpoint", "status", "-wjson"))
    return str(next(it["Endpoint"] for it in members if it["Status"]["leader"] == it["Status"]["header"]["member_id"]))


def store_keys(quorate: Quorate, etcd: Etcd, keys: Sequence[tuple[str, bytes]]) -> None:
    """Writes the same keys to both systems."""
    def text(data: bytes) -> str:
        return b64encode(data).decode()

    def put(first: int) -> None:
        puts = [{"requestPut": {"key": text(key.encode()), "value": text(value)}}
                for key, value in keys[first:first + PUTS_AT_ONCE]]
        connection = etcd.connect(ETCD_PORT + 201, timeout=30)
        connection.request("POST", "/v3/kv/txn", json.dumps({"success": puts}), etcd.headers)
        status = connection.getresponse().status
        connection.close()
        if status != 200:
            raise Failed(f"etcd has answered a transaction with {status}")

    quorate.run_all(len(keys), lambda at: {"kv": {"set": {"key": keys[at][0], "value": {"base64": text(keys[at][1])}}}})
    with ThreadPoolExecutor(CONNECTIONS) as pool:
        list(pool.map(put, range(0, len(keys), PUTS_AT_ONCE)))
    quorate.settle()
    etcd.settle()


def timed(words: Words, stdin: bytes = b"") -> float:
    begun = time.perf_counter()
    done = subprocess.run([str(word) for word in words], input=stdin, env=clean_environment(), check=False,
                          stdout=subprocess.DEVNULL, stderr=subprocess.PIPE)
    if done.returncode:
        raise Failed(f"'{' '.join(map(str, words[:5]))}' failed: {done.stderr.decode(errors='replace').strip()}")
    return time.perf_counter() - begun


def turn(words: Words, repeats: int = 1, stdin: bytes = b"") -> Turn:
    return lambda: statistics.median(timed(words, stdin) for _ in range(repeats))


class Tools:
    """The commands of both systems. The rows come in order, because later ones use what earlier ones have written."""

    def __init__(self, comparison: Comparison, quorate: Quorate, etcd: Etcd) -> None:
        self.quorate = quorate
        self.etcd = etcd
        self.etcdctl = [beside_etcd(comparison, "etcdctl"), "--endpoints", leader_of(comparison, etcd),
                        "--command-timeout=60s"]
        self.etcdutl = beside_etcd(comparison, "etcdutl")

    def ours(self, command: str, *more: object) -> list[object]:
        """The flag for the servers comes before `more`, which may begin with `--`."""
        return [self.quorate.binary, *command.split(), "--servers", self.quorate.urls, *more]

    def beside(self, title: str, ours: Words, theirs: str, repeats: int = 1, stdin: bytes = b"") -> Row:
        turns = {"peer": turn([*self.etcdctl, *theirs.split()], repeats, stdin), "quorate": turn(ours, repeats, stdin)}
        return Feature("command line", title, "etcd"), turns

    def rows(self, is_wanted: Callable[[Feature], bool]) -> Iterator[Row]:
        """Leaves out a group of rows unless all of the interface is wanted, or the first word of the group."""
        groups = {"kv": self.small_rows, "jobs": self.job_rows, "200,000 keys": self.large_rows}
        for word, rows in groups.items():
            if is_wanted(Feature("command line", word, "")):
                yield from rows()

    def small_rows(self) -> Iterator[Row]:
        ours = self.ours
        yield self.beside("`kv get`", ours("kv get small/00001"), "get small/00001", REPEATS)
        yield self.beside("`kv get`, 200 KB", ours("kv get large"), "get large", REPEATS)
        yield self.beside("`kv set`", ours("kv set tool v"), "put tool v", REPEATS)
        yield self.beside("`kv set`, 200 KB", ours("kv set tool -"), "put tool", REPEATS, os.urandom(LARGE))
        yield self.beside("`kv list`, 100 keys", ours("kv list small/000 --values"), "get --prefix small/000", REPEATS)
        yield self.beside("`lock run -- true`", ours("lock run tool", "--", "true"), "lock tool true", REPEATS)
        yield self.beside("`cluster status`", ours("cluster status"), "endpoint status --cluster", REPEATS)

    def job_rows(self) -> Iterator[Row]:
        def submit(queue: str, count: int) -> float:
            return timed(self.ours(f"jobs submit --queue {queue} --lines --attempts 1"), b"job\n" * count)

        for concurrency in (1, 8):
            submit("commands", JOBS)
            work = self.ours(f"jobs work --queue commands --concurrency {concurrency} --until-empty --quiet", "--", "true")
            turns = {"peer": turn(["xargs", "-n1", f"-P{concurrency}", "true"], 1, b"job\n" * JOBS), "quorate": turn(work)}
            yield Feature("command line", f"`jobs work -- true`, {JOBS} jobs, concurrency {concurrency}", "`xargs`"), turns
        submit("dead", DEAD_LETTERS)
        self.fail_jobs("dead")
        turns = {"peer": lambda: submit("fresh", DEAD_LETTERS), "quorate": turn(self.ours("jobs retry --dead dead"))}
        yield Feature("command line", f"`jobs retry --dead`, {DEAD_LETTERS:,} jobs", "`jobs submit --lines`"), turns

    def fail_jobs(self, queue: str) -> None:
        """Turns all jobs of a queue, which have one attempt each, into dead letters."""
        def post(path: str, body: object) -> Any:
            return self.quorate.post_all(path, 1, lambda _: json.dumps(body), json.loads)[0]

        member = post("/v1/jobs/join", {"queue": queue, "worker": "failing", "lease_ms": 60_000})["member"]
        while jobs := post("/v1/queues/take", {"queue": queue, "member": member, "count": 256})["jobs"]:
            failures = [{"queue": queue, "id": job["id"], "token": job["token"], "error": "exit 1"} for job in jobs]
            post("/v1/batch", [{"queues": {"fail": failure}} for failure in failures])
        post("/v1/jobs/leave", {"member": member})

    def restore_quorate(self, backups: Path) -> float:
        flags = ["--name", "R1", "--data", self.quorate.directory / "R1", "--listen", f"127.0.0.1:{RESTORED_PORT}",
                 "--peer-listen", f"127.0.0.1:{RESTORED_PORT + 1}"]
        binary = self.quorate.binary
        return self.restore([binary, "cluster", "restore", backups, *flags], [binary, "server", *flags], "/readyz")

    def restore_etcd(self, snapshot: Path) -> float:
        """etcd only copies its file, and builds its index when it starts. So the time includes that start."""
        client, peer = (f"http://127.0.0.1:{port}" for port in (RESTORED_PORT, RESTORED_PORT + 1))
        flags = ["--data-dir", self.etcd.directory / "restored", "--initial-cluster", f"default={peer}",
                 "--initial-advertise-peer-urls", peer]
        urls = ["--listen-peer-urls", peer, "--listen-client-urls", client, "--advertise-client-urls", client]
        return self.restore([self.etcdutl, "snapshot", "restore", snapshot, *flags], [self.etcd.binary, *flags, *urls],
                            "/health")

    def restore(self, command: Words, server: Words, probe: str) -> float:
        """Returns the time from the start of `command` until the server answers `probe` with 200."""
        begun = time.perf_counter()
        timed(command)
        with subprocess.Popen([str(word) for word in server], env=clean_environment(), stderr=subprocess.DEVNULL) as process:
            try:
                while self.quorate.get(RESTORED_PORT, probe)[0] != 200:
                    if process.poll() is not None or time.perf_counter() > begun + START_TIMEOUT:
                        raise Failed(f"the restored server {server[0]} does not become ready")
                    time.sleep(0.005)
                return time.perf_counter() - begun
            finally:
                process.kill()

    def large_rows(self) -> Iterator[Row]:
        ours, directory = self.ours, self.quorate.directory
        # Like the names of sessions, they are in no order.
        keys = [(f"many/{number * 2_654_435_761 % 2**32:08x}", b"v" * 100) for number in range(MANY_KEYS)]
        store_keys(self.quorate, self.etcd, keys)
        yield self.beside("`kv list`, 200,000 keys", ours("kv list many/ --values"), "get --prefix many/")
        yield self.beside("`export`, 10 of 200,000 keys", ours("export --prefix small/0000"),
                          "get --prefix small/0000 -wjson", 3)
        yield self.beside("`export`, 200,000 keys", ours("export --prefix many/"), "get --prefix many/ -wjson")
        backups, snapshot = directory / "backups", directory / "etcd.snapshot"
        yield self.beside("`backup create`, 200,000 keys", ours("backup create", backups), f"snapshot save {snapshot}")
        turns = {"peer": lambda: self.restore_etcd(snapshot), "quorate": lambda: self.restore_quorate(backups)}
        yield Feature("command line", "`cluster restore` until a server is ready, 200,000 keys", "etcd"), turns
        yield self.beside("`kv del --prefix`, 100 keys", ours("kv del --prefix small/001"), "del --prefix small/001")
        yield self.beside("`kv del --prefix`, 200,000 keys", ours("kv del --prefix many/"), "del --prefix many/")
