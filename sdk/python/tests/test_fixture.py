import os
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest

from support import IMPORTS, until

# Its child leaves the process group, and lives until the input ends.
TEST = """
import os, pathlib

def test_hangs(quorate_cluster):
    if os.fork() == 0:
        os.setsid()
        pathlib.Path("running").touch()
    os.read(0, 1)
    os._exit(0)
"""

SHOP = """
import os, pytest, quorate, quorate.testing

AT_IMPORT = quorate.Client()

def test_an_earlier_client_refuses_its_calls():
    with quorate.testing.DevCluster(), pytest.raises(quorate.RefusedError) as refused:
        AT_IMPORT.counter("sold").set(0)
    assert refused.value.code == "wrong_cluster"

def test_a_cluster_restores_the_environment():
    before = dict(os.environ)
    with quorate.testing.DevCluster():
        assert quorate.Client(timeout=30).counter("sold").add(1) == 1
    assert os.environ == before

def test_the_program_reaches_the_fixture(quorate_client):
    with quorate.testing.DevCluster():
        pass
    quorate.Client(timeout=30).counter("sold").add(1)
    assert quorate_client.counter("sold").get() == 1
"""


def processes(directory):
    """The command lines of all that work on a cluster below this directory."""
    found = []
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            if bytes(directory / "quorate-") in (command := (process / "cmdline").read_bytes()):
                found.append(command)
    return found


@pytest.mark.parametrize("moment", ["quorate-*/*", "running"])
def test_killing_pytest_leaves_no_server(tmp_path, moment):
    (tmp_path / "test_hangs.py").write_text(TEST)
    with subprocess.Popen(
        [sys.executable, "-m", "pytest", "-s", "-p", "quorate._pytest_plugin"],
        cwd=tmp_path,
        env={**os.environ, **IMPORTS, "TMPDIR": str(tmp_path), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"},
        stdin=subprocess.PIPE,
        start_new_session=True,
    ) as child:
        until(lambda: any(tmp_path.glob(moment)) and processes(tmp_path))
        os.killpg(child.pid, signal.SIGKILL)
        until(lambda: not processes(tmp_path) and not any(tmp_path.glob("quorate-*")))


def test_a_cluster_sets_the_environment_while_it_runs(tmp_path: Path) -> None:
    (tmp_path / "test_shop.py").write_text(SHOP)
    (tmp_path / "production.token").write_text("q1.secret")
    production = {"QUORATE_SERVERS": "127.0.0.1:9", "QUORATE_TOKEN_FILE": str(tmp_path / "production.token")}
    subprocess.run(
        [sys.executable, "-m", "pytest", "-p", "quorate._pytest_plugin"],
        cwd=tmp_path,
        env={**os.environ, **IMPORTS, **production, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"},
        check=True,
    )
