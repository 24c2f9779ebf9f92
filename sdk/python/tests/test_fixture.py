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
