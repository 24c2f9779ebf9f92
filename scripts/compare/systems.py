"""The systems to measure: starts and stops their servers, and reads their CPU time."""

import json
import os
import shutil
import ssl
import subprocess
import threading
import time
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from itertools import chain
from pathlib import Path

# Outside the range of ports that the kernel gives to outgoing connections.
QUORATE_PORT, ETCD_PORT, REDIS_PORT, BASELINE_PORT = 21000, 22000, 23000, 24000
START_TIMEOUT, STOP_TIMEOUT = 60, 20
# Maximum time that a load generator needs to exit after its measurement.
EXIT_SECS = 0.2
# Servers are idle if they use less than this many cores. A turn waits at most this long for that.
IDLE_CORES, SETTLE_TIMEOUT = 0.2, 2
# Number of connections that prepare the data, and of counters in each request.
CONNECTIONS, BATCH = 8, 1_000
# The TTL of sessions and leases that must outlive a measurement.
HOUR_MS = 3_600_000
# The time until the servers have measured their distance.
PING_SECS = 2
# Maximum time until the servers have removed the keys that expire together.
EXPIRY_TIMEOUT = 300


class Failed(Exception):
    """The measurement cannot continue. The text says why, and what to do next."""


def clean_environment():
    """The environment without settings of the servers, which would apply to all of them."""
    return {name: value for name, value in os.environ.items() if not name.startswith(("QUORATE_", "ETCD_"))}


def run(*command, **options):
    """Runs a program, and returns what it prints."""
    words = [str(word) for word in command]
    done = subprocess.run(words, env=clean_environment(), capture_output=True, text=True, check=False, **options)
    if done.returncode:
        raise Failed(f"'{' '.join(words[:3])}' failed: {done.stderr.strip()}")
    return done.stdout


def cpu_secs(pid: int) -> float:
    """The user and system time of a process since its start."""
    # The clock that clock_getcpuclockid(3) returns for a process. /proc has only steps of 10 ms.
    return time.clock_gettime(~pid << 3 | 2)


def cpu_rate(samples, secs):
    """The CPU time of the servers per second of a measurement that took `secs`. The samples (time, CPU
    time) also cover the time before it, in which the load generator connects and warms up, and the
    time after it, in which it disconnects and exits. Returns None if there are no samples within the
    measurement, because the machine or this script was suspended."""
    end = samples[-1][0]
    inside = [sample for sample in samples if end - secs <= sample[0] <= end - min(EXIT_SECS, secs / 4)]
    if len(inside) < 2:
        return None
    (first, used_before), (last, used) = inside[0], inside[-1]
    return (used - used_before) / (last - first)


class System:
    """The servers of one system. Their data is deleted at the end."""

    def __init__(self, directory, tls=False):
        self.directory, self.tls, self.scheme = Path(directory), tls, "https" if tls else "http"
        # What this script and the load generator need to connect. `start` completes them for TLS.
        self.context, self.headers, self.client_flags = None, {"content-type": "application/json"}, []
        self.processes = {}
        # If set before the start, the servers reach each other through these.
        self.links = None

    def __enter__(self):
        shutil.rmtree(self.directory, ignore_errors=True)
        self.directory.mkdir(parents=True)
        try:
            self.start()
        except BaseException:
            self.stop()
            raise
        return self

    def __exit__(self, *_):
        self.stop()

    def advertised(self, peer_port):
        return self.links.to(peer_port) if self.links else peer_port

    def connect(self, port, timeout):
        if self.tls:
            return HTTPSConnection("127.0.0.1", port, timeout=timeout, context=self.context)
        return HTTPConnection("127.0.0.1", port, timeout=timeout)

    def get(self, port, path):
        """Sends a request. Returns the status and the body, or (None, b"") if it fails."""
        connection = self.connect(port, timeout=5)
        try:
            connection.request("GET", path, headers=self.headers)
            response = connection.getresponse()
            return response.status, response.read()
        except (OSError, HTTPException):
            return None, b""
        finally:
            connection.close()

    def launch(self, name, *command):
        # In a session of its own, so that Ctrl-C in the terminal reaches only this script.
        with open(self.directory / f"{name}.log", "wb") as log:
            self.processes[name] = subprocess.Popen(
                [str(word) for word in command], stdin=subprocess.DEVNULL, stdout=log, stderr=log,
                env=clean_environment(), start_new_session=True)

    def check(self):
        """Fails if a server has exited."""
        for name, process in self.processes.items():
            if process.poll() is not None:
                log = (self.directory / f"{name}.log").read_text(errors="replace")
                raise Failed(f"{name} has exited with code {process.returncode}. The end of its log:\n{log[-1_500:]}")

    def wait_until(self, what, condition):
        end = time.monotonic() + START_TIMEOUT
        while not (found := condition()):
            self.check()
            if time.monotonic() > end:
                raise Failed(f"after {START_TIMEOUT} s, {what}")
            time.sleep(0.05)
        return found

    def stop(self):
        for process in self.processes.values():
            process.terminate()
        end = time.monotonic() + STOP_TIMEOUT
        for process in self.processes.values():
            try:
                process.wait(max(0, end - time.monotonic()))
            except subprocess.TimeoutExpired:
                process.kill()
                process.wait()
        self.processes.clear()
        shutil.rmtree(self.directory, ignore_errors=True)

    def memory(self, name, field="VmRSS"):
        """The resident memory of a server in MiB. The field VmHWM is its maximum so far."""
        lines = Path(f"/proc/{self.processes[name].pid}/status").read_text().splitlines()
        return next(int(line.split()[1]) for line in lines if line.startswith(field)) / 1024

    def cpu_secs(self):
        """The user and system time of all servers since their start."""
        return sum(cpu_secs(process.pid) for process in self.processes.values())

    def settle(self):
        """Waits until the servers have done the work that a load has left them, such as closing connections."""
        end = time.monotonic() + SETTLE_TIMEOUT
        while time.monotonic() < end:
            before = self.cpu_secs()
            time.sleep(0.02)
            if self.cpu_secs() - before < 0.02 * IDLE_CORES:
                return

    def main_thread_secs(self):
        """The same for the main thread of each server. In Quorate, it runs Raft and applies the commands."""
        paths = (Path(f"/proc/{process.pid}/task/{process.pid}/schedstat") for process in self.processes.values())
        return [int(path.read_text().split()[0]) / 1e9 for path in paths]


class Quorate(System):
    """Quorate servers without detectors, each with a Redis port."""

    def __init__(self, directory, binary, count, tls=False, port=QUORATE_PORT, threads=0):
        super().__init__(directory, tls)
        self.binary, self.count, self.port = binary, count, port
        # An older binary has no such flag.
        self.flags = ["--threads", threads] if threads and "--threads" in run(binary, "server", "--help") else []

    def http(self, number):
        return self.port + number

    @property
    def urls(self):
        return ",".join(f"{self.scheme}://127.0.0.1:{self.http(number)}" for number in range(1, self.count + 1))

    def start(self):
        for number in range(1, self.count + 1):
            name, peer = f"S{number}", self.port + 100 + number
            identity = ["--name", name, "--data", self.directory / name,
                        "--listen", f"127.0.0.1:{self.http(number)}", "--peer-listen", f"127.0.0.1:{peer}",
                        "--peer-advertise", f"127.0.0.1:{self.advertised(peer)}"]
            if number == 1:
                self.create(identity)
            join = [] if number == 1 else self.join_flags()
            self.launch(name, self.binary, "server", *identity, *join, *self.flags,
                        "--redis-listen", f"127.0.0.1:{self.redis(number)}")
            self.wait_until(f"{name} is not ready",
                            lambda port=self.http(number): self.get(port, "/readyz")[0] == 200)
            # The cluster refuses until the server has caught up.
            self.wait_until(f"{name} is not a voter", lambda name=name: self.is_voter(name) or self.promote(name))
        if self.links:
            time.sleep(PING_SECS)

    def create(self, identity):
        """Creates the cluster. If it is secured, later requests come from its administrator."""
        run(self.binary, "cluster", "init", *identity, *(["--tls"] if self.tls else []))
        if self.tls:
            ca, token = self.directory / "S1/ca.pem", self.directory / "S1/admin.token"
            self.context = ssl.create_default_context(cafile=ca)
            self.headers["authorization"] = f"Bearer {token.read_text().strip()}"
            self.client_flags = ["--ca", ca, "--token-file", token]

    def join_flags(self):
        flags, token = ["--join", f"127.0.0.1:{self.port + 101}"], self.directory / "join.token"
        if self.tls:
            token.write_text(self.ask("token", "create", "--server"))
            flags += ["--token-file", token]
        return flags

    def ask(self, *arguments):
        """Runs a command of `quorate` for this cluster, and returns what it prints."""
        return run(self.binary, *arguments, "--servers", self.urls, *self.client_flags)

    def cluster(self):
        status, body = self.get(self.http(1), "/v1/cluster")
        return json.loads(body) if status == 200 else {}

    def is_voter(self, name):
        membership = self.cluster().get("membership", {})
        return name in membership.get("voters", []) and not membership.get("joint")

    def promote(self, name):
        try:
            self.ask("cluster", "promote", name)
        except Failed:
            pass
        return self.is_voter(name)

    def redis(self, number):
        return self.port + 200 + number

    def primary(self):
        """The number of the primary."""
        return int(self.wait_until("the cluster has no primary", lambda: self.cluster().get("primary"))[1:])

    def follower_url(self):
        return self.urls.split(",")[self.primary() % self.count]

    @property
    def redis_port(self):
        return self.redis(self.primary())

    def fill(self, rows):
        """Creates the counters that `quorate bench --keys ROWS` uses."""
        width = len(str(rows - 1))
        self.run_all(rows, lambda name: {"counter": {"add": {"name": f"bench-{name:0{width}}", "amount": 1}}})

    def open_sessions(self, count):
        """Opens sessions that stay open, but are not used."""
        self.post_all("/v1/sessions", count, lambda _: json.dumps({"ttl_ms": HOUR_MS}))

    def create_leases(self, count):
        """Creates leases that live on, but are not used."""
        self.run_all(count, lambda _: {"locks": {"create_lease": {"ttl_ms": HOUR_MS}}})

    def fill_expiring(self, keys, end):
        """Creates counters whose TTLs end at the monotonic time `end`, later only by the time that their
        request took. Returns the name of the one whose row goes last."""
        def name(key):
            # Like the names of tokens, they are in no order.
            return f"expiring-{key * 2_654_435_761 % 2**32:08x}"

        def command(key):
            ttl_ms = max(1, round((end - time.monotonic()) * 1e3))
            return {"keys": {"set": {"counter": name(key), "value": 1, "ttl_ms": ttl_ms}}}

        batches = self.run_all(keys, command, lambda answer: [reply["deadline"] for reply in json.loads(answer)])
        # Rows go in the order of their deadlines, and then of their names.
        latest = max(map(max, batches))
        return max(name(key) for key, deadline in enumerate(chain(*batches)) if deadline == latest)

    def await_expiry(self, counter):
        """Waits until the primary has removed the row of a counter."""
        watch, end = self.connect(self.http(self.primary()), EXPIRY_TIMEOUT), time.monotonic() + EXPIRY_TIMEOUT
        try:
            watch.request("GET", f"/v1/watch?service=counter&topic={counter}", headers=self.headers)
            for line in watch.getresponse():
                if b'"expired":true' in line:
                    return
                if time.monotonic() > end:
                    raise Failed(f"after {EXPIRY_TIMEOUT} s, the counter {counter} has not expired")
            raise Failed(f"the watch of {counter} has ended before the counter expired")
        except (OSError, HTTPException) as error:
            raise Failed(f"the watch of {counter} failed: {error}") from error
        finally:
            watch.close()

    def run_all(self, count, command, read=None):
        """Sends `command(0)` to `command(count - 1)` in batches. Returns what `post_all` does."""
        def batch(index):
            return json.dumps([command(number) for number in range(index * BATCH, min(count, (index + 1) * BATCH))])

        return self.post_all("/v1/batch", -(-count // BATCH), batch, read)

    def post_all(self, path, count, body, read=None):
        """Sends `count` requests over several connections. Repeats those that fail, because it does no harm
        if one is applied twice. Returns what `read` makes of each answer."""
        port, errors, results = self.http(self.primary()), [], [None] * count

        def work(first):
            connection = self.connect(port, timeout=30)
            try:
                for index in range(first, count, CONNECTIONS):
                    end = time.monotonic() + START_TIMEOUT
                    while not errors:
                        connection.request("POST", path, body(index), self.headers)
                        response = connection.getresponse()
                        answer = response.read()
                        # A batch has the status 200 even if its commands were refused.
                        if response.status in (200, 201) and b'{"refused"' not in answer:
                            results[index] = read and read(answer)
                            break
                        if response.status not in (429, 503, 504) or time.monotonic() > end:
                            raise Failed(f"POST {path} was answered with {response.status}: {answer[:500]!r}")
                        time.sleep(0.05)
            except (OSError, HTTPException, Failed) as error:
                errors.append(error)
            finally:
                connection.close()

        threads = [threading.Thread(target=work, args=(first,), daemon=True) for first in range(CONNECTIONS)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        if errors:
            raise Failed(f"cannot prepare the data: {errors[0]}")
        return results


class Etcd(System):
    """Three etcd members. With TLS, clients and members must present certificates."""

    def __init__(self, directory, binary, tls):
        super().__init__(directory, tls)
        self.binary = binary

    @property
    def urls(self):
        return ",".join(f"{self.scheme}://127.0.0.1:{ETCD_PORT + number}" for number in (1, 2, 3))

    def usage(self):
        """The help text, which some versions write to stderr."""
        done = subprocess.run([str(self.binary), "--help"], capture_output=True, text=True, check=False)
        return done.stdout + done.stderr

    def secure(self):
        """Creates an authority, and one certificate for all members and clients. Returns the members' flags."""
        create = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
        run(*f"{create} -subj /CN=ca -keyout ca.key -out ca.pem".split(), cwd=self.directory)
        run(*f"{create} -subj /CN=etcd -keyout key.pem -out cert.pem -CA ca.pem -CAkey ca.key".split(),
            "-addext", "subjectAltName=IP:127.0.0.1", "-addext", "basicConstraints=CA:FALSE", cwd=self.directory)
        ca, cert, key = (self.directory / f"{name}.pem" for name in ("ca", "cert", "key"))
        self.context, self.client_flags = ssl.create_default_context(cafile=ca), ["--tls", self.directory]
        self.context.load_cert_chain(cert, key)
        flags = ("client-cert-auth", f"trusted-ca-file={ca}", f"cert-file={cert}", f"key-file={key}")
        return [prefix + flag for prefix in ("--", "--peer-") for flag in flags]

    def start(self):
        flags = self.secure() if self.tls else []
        urls = {number: f"{self.scheme}://127.0.0.1:{self.advertised(ETCD_PORT + 100 + number)}" for number in (1, 2, 3)}
        peers = ",".join(f"e{number}={url}" for number, url in urls.items())
        # If gRPC shares its port with HTTP, it goes through Go's slower HTTP/2 server when TLS is on.
        http_port = ETCD_PORT + 200 if "--listen-client-http-urls" in self.usage() else ETCD_PORT
        for number in (1, 2, 3):
            http = [f"--listen-client-http-urls={self.scheme}://127.0.0.1:{http_port + number}"]
            client, peer = (f"{self.scheme}://127.0.0.1:{port + number}" for port in (ETCD_PORT, ETCD_PORT + 100))
            self.launch(f"e{number}", self.binary, "--name", f"e{number}", "--data-dir", self.directory / f"e{number}",
                        "--initial-cluster", peers, "--initial-cluster-state", "new",
                        "--listen-client-urls", client, "--advertise-client-urls", client,
                        "--listen-peer-urls", peer, "--initial-advertise-peer-urls", urls[number], *flags,
                        *(http if http_port != ETCD_PORT else []))
        for number in (1, 2, 3):
            self.wait_until(f"e{number} is not healthy",
                            lambda port=http_port + number: b"true" in self.get(port, "/health")[1])


class Redis(System):
    """A Redis or Valkey server, and its replicas. Each syncs a write to disk before it replies."""

    redis_port = REDIS_PORT

    def __init__(self, directory, binary, replicas):
        super().__init__(directory)
        self.binary, self.replicas = binary, replicas

    def start(self):
        for number in range(1 + self.replicas):
            name = f"r{number}"
            (self.directory / name).mkdir()
            self.launch(name, self.binary, "--port", REDIS_PORT + number, "--bind", "127.0.0.1",
                        "--dir", self.directory / name, "--save", "", "--appendonly", "yes", "--appendfsync", "always",
                        "--repl-diskless-sync-delay", 0, *(["--replicaof", "127.0.0.1", REDIS_PORT] if number else []))
            log = self.directory / f"{name}.log"
            self.wait_until(f"{name} is not ready",
                            lambda log=log: "eady to accept connections" in log.read_text(errors="replace"))
        for number in range(1, 1 + self.replicas):
            self.wait_until(f"r{number} is not a durable replica", lambda number=number: self.is_replica(number))

    def is_replica(self, number):
        """After it has copied the data, a replica syncs nothing until it has rewritten its append-only file."""
        info = run("redis-cli", "-p", REDIS_PORT + number, "INFO").split()
        wanted = {"master_link_status:up", "aof_enabled:1", "aof_rewrite_in_progress:0", "aof_rewrite_scheduled:0"}
        return wanted <= set(info)
