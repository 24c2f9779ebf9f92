import os
import secrets
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from quorate.testing import DevCluster
from support import Proxy


@pytest.fixture(autouse=True)
def no_settings(monkeypatch, tmp_path):
    """Hides the settings and the login of the user who runs the tests."""
    for variable in ("QUORATE_SERVERS", "QUORATE_CA", "QUORATE_TOKEN_FILE", "QUORATE_DISCOVER"):
        monkeypatch.delenv(variable, raising=False)
    monkeypatch.setenv("XDG_CONFIG_HOME", os.fspath(tmp_path))


@pytest.fixture(scope="session")
def secured():
    with DevCluster(tls=True) as cluster:
        yield cluster


@pytest.fixture
def client(quorate_client):
    return quorate_client


@pytest.fixture
def name():
    """A name that no other test uses."""
    return f"test-{secrets.token_hex(4)}"


@pytest.fixture
def pool():
    pool = ThreadPoolExecutor(64)
    yield pool
    # After a failure, a thread may wait until its client is closed.
    pool.shutdown(wait=False)


def run_proxy(quorate_cluster):
    with Proxy(quorate_cluster.servers[0]) as proxy:
        threading.Thread(target=proxy.serve_forever, args=[0.01]).start()
        yield proxy
        proxy.gate.set()
        proxy.shutdown()


proxy = pytest.fixture(run_proxy, name="proxy")
second_proxy = pytest.fixture(run_proxy, name="second_proxy")
