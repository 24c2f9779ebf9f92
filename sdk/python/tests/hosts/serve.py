"""Loads shop.py under each kind of gunicorn's workers. scripts/soak/gunicorn.sh runs this.

Usage: python serve.py REQUESTS [--quick]
"""

import json
import os
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from http.client import HTTPConnection
from pathlib import Path

import quorate
from quorate.testing import DevCluster

WORKERS = ["-k sync", "-k gthread --threads 8", "-k gevent"]
PATIENCE = 120


@contextmanager
def gunicorn(cluster, flags):
    # Django shares one database connection between greenlets if it is loaded before the patches.
    patch = ["gevent.monkey", "--module"] if "gevent" in flags and "--preload" in flags else []
    with socket.create_server(("127.0.0.1", 0)) as listener:
        arguments = f"{flags} -b fd://{listener.fileno()} -t {PATIENCE} --log-level warning --no-control-socket shop"
        server = subprocess.Popen(
            [sys.executable, "-m", *patch, "gunicorn", *arguments.split()],
            cwd=Path(__file__).parent,
            env={**os.environ, **cluster.environment},
            pass_fds=[listener.fileno()],
        )
        address = listener.getsockname()
    with server:
        try:
            yield address
        finally:
            server.terminate()
    assert server.returncode == 0


def buy(address):
    with closing(HTTPConnection(*address, timeout=PATIENCE)) as connection:
        connection.request("GET", "/")
        response = connection.getresponse()
        assert response.status == 200, response.status
        return json.load(response)["order"]


def check(cluster, flags, requests):
    with ThreadPoolExecutor(16) as pool, cluster.client() as client, gunicorn(cluster, flags) as address:
        before, orders = client.counter("orders").get(), []
        pool.submit(client.queue("receipts").worker(quorate.Job.json, lease=60).run)
        for order in pool.map(buy, [address] * requests):
            orders.append(order - before)
            if len(cluster.servers) > 1 and len(orders) == requests // 2:
                cluster.dev("kill", client.health()["cluster"]["primary"])
        assert sorted(orders) == list(range(1, requests + 1)), "an add did not count exactly once"
        assert client.counter("sold").get() == before + requests, "an update under the lock was lost"
        assert not client.lock("till").locked()
    print(f"gunicorn {flags}: {requests} requests passed", flush=True)


def main(requests, is_quick):
    if is_quick:
        with DevCluster() as cluster:
            for worker in WORKERS:
                check(cluster, worker, requests)
        return
    for worker in WORKERS:
        for preload in ("", " --preload"):
            with DevCluster(3, tls=not preload) as cluster:
                check(cluster, f"{worker} -w 2{preload}", requests)


if __name__ == "__main__":
    main(int(sys.argv[1]), "--quick" in sys.argv)
