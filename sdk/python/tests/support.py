"""What the tests share: waits, child processes, and a proxy that can hold or change batches."""

import json
import os
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

import quorate

ROOT = Path(__file__).resolve().parents[1]
PATIENCE = 60
# For child processes, because the package need not be installed.
IMPORTS = {"PYTHONPATH": os.pathsep.join(filter(None, [str(ROOT / "src"), os.environ.get("PYTHONPATH")]))}


@contextmanager
def refusal(code: str) -> Iterator[None]:
    """Expects the block to raise this refusal."""
    with pytest.raises(quorate.RefusedError) as raised:
        yield
    assert raised.value.refusal == code


def until(condition):
    deadline = time.monotonic() + PATIENCE
    while not (result := condition()):
        assert time.monotonic() < deadline, "the condition never held"
        time.sleep(0.01)
    return result


def claims(client, name):
    """The number of holders and waiters of a lock."""
    state = client.query("locks", "show", {"name": name})
    return state["held"], state["waiting"]


@contextmanager
def python(code, cluster):
    """Runs a program that has `client`, and whose input and output are pipes."""
    head = "import os, signal, sys, quorate\nsignal.signal(signal.SIGINT, signal.default_int_handler)\n"
    with subprocess.Popen(
        [sys.executable, "-u", "-c", f"{head}client = quorate.Client(timeout={PATIENCE})\n{code}"],
        env={**os.environ, **IMPORTS, **cluster.environment},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    ) as child:
        try:
            yield child
        finally:
            child.kill()


def output(code, cluster):
    """Runs a program that has to succeed. Returns its output, with that on stderr."""
    done = subprocess.run(
        [sys.executable, "-W", "ignore", "-c", code],
        env={**os.environ, **IMPORTS, **cluster.environment},
        capture_output=True,
        text=True,
        timeout=3 * PATIENCE,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    return done.stdout + done.stderr


def problem(status, code, **fields):
    return status, {"code": code, "detail": "from the test", "outcome": "not_applied", **fields}


def patient(kind, proxy, **options):
    return kind(proxy.url, timeout=PATIENCE, attempt_timeout=PATIENCE, **options)


class Proxy(ThreadingHTTPServer):
    """Forwards to one server, and hides the members, so that a client stays with it. It has no watches."""

    def __init__(self, server):
        super().__init__(("127.0.0.1", 0), Forward)
        self.upstream = server.removeprefix("http://")
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.cluster = ""
        self.requests = []
        # The headers and items of each batch so far.
        self.batches = []
        # Batches wait while this is clear.
        self.gate = threading.Event()
        self.gate.set()
        # Gets the items and a function that forwards them. Returns the status and the JSON.
        self.on_batch = lambda items, forward: forward()
        # Gets each request first. Returns the status and the JSON, or None to let it pass.
        self.intercept = lambda request: None


class Forward(BaseHTTPRequestHandler):
    def answer(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.server.requests.append((self.command, self.path))
        if intercepted := self.server.intercept(self):
            status, reply = intercepted
        elif self.path == "/v1/cluster" or self.path.startswith(("/v1/watch", "/v1/quorate-kv/changes")):
            status, reply = problem(403, "forbidden")
        elif self.path == "/v1/batch":
            self.server.batches.append((self.headers, json.loads(body)))
            self.server.gate.wait(PATIENCE)
            status, reply = self.server.on_batch(json.loads(body), lambda: self.forward(body))
        else:
            status, reply = self.forward(body)
        # The client may have given up.
        with suppress(ConnectionError):
            self.send_response(status)
            self.send_header("Quorate-Cluster", self.server.cluster)
            self.end_headers()
            self.wfile.write(json.dumps(reply).encode())

    def forward(self, body):
        upstream = HTTPConnection(self.server.upstream, timeout=PATIENCE)
        try:
            headers = {name: value for name, value in self.headers.items() if name != "Host"}
            upstream.request(self.command, self.path, body, headers)
            response = upstream.getresponse()
            self.server.cluster = response.headers["Quorate-Cluster"]
            return response.status, json.loads(response.read() or "{}")
        finally:
            upstream.close()

    def log_message(self, *_):
        pass

    do_GET = do_POST = do_DELETE = answer
