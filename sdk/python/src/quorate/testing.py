"""Temporary clusters for tests. They need Linux, and the wheel quorate-server, or `quorate` in PATH or QUORATE_BIN."""

import os
import random
import shutil
import subprocess
import tempfile
from collections.abc import Mapping
from importlib import metadata
from io import FileIO
from pathlib import Path

from typing_extensions import Self

from ._async.client import AsyncClient
from ._core.timer import Duration
from ._sync.client import Client
from ._trial import TEST_CLUSTERS

__all__ = ["DevCluster"]

# Below the ports that Linux gives to outgoing connections. The peers listen 1,000 higher.
_BASE_PORTS = range(20_000, 21_000, 10)
_STARTS = 5
# Deletes the cluster when its input ends, as it does when the tests' process dies in any way.
_GUARD = 'trap "" HUP INT TERM; read -r _; "$0" dev down --clean && rm -rf "$QUORATE_DIR"'
# The writing ends of the guards' inputs.
_LIFELINES: set[FileIO] = set()
# The environments of the running clusters, oldest first, after the values that the first has replaced.
_ENVIRONMENTS: list[Mapping[str, str | None]] = []


def _use_newest_environment() -> None:
    for name, value in _ENVIRONMENTS[-1].items():
        if value is None:
            os.environ.pop(name, None)
        else:
            os.environ[name] = value


def _drop_lifelines() -> None:
    """A forked child that outlives the tests must not keep their clusters running."""
    while _LIFELINES:
        _LIFELINES.pop().close()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_drop_lifelines)


def _packaged_program() -> str | None:
    """The program of the wheel quorate-server. It is not in PATH unless the environment is activated."""
    for package in metadata.distributions(name="quorate-server"):
        recorded = [str(file) for file in package.files or [] if file.name == "quorate"]
        # `pip install --target` moves the program to bin/ after it has recorded another path.
        for path in ("bin/quorate", *recorded):
            if program := shutil.which(str(package.locate_file(path))):
                return program
    return None


class DevCluster:
    """A cluster of `quorate dev` on free ports. A `with` statement starts it, and deletes it at the end.

    While it runs, its `environment` is set in this process. So `Client()` and child processes reach it, and not
    the cluster of your login. An earlier `Client()` refuses all calls meanwhile. The cluster is also deleted if this
    process is killed.

    Args:
        size: The number of servers.
        tls: Whether the cluster is secured. Its clients then have the administrator's token.
        bare: Start only the servers, so that nothing restarts them.

    Attributes:
        servers: The addresses of the servers.
    """

    def __init__(self, size: int = 1, *, tls: bool = False, bare: bool = True) -> None:
        wanted = os.environ.get("QUORATE_BIN") or _packaged_program() or "quorate"
        program = shutil.which(wanted)
        if program is None:
            raise FileNotFoundError(
                f"cannot find {wanted}; install the wheel quorate-server, put quorate into PATH, or set QUORATE_BIN"
            )
        self._program = os.path.abspath(program)
        self._size = size
        self._tls = tls
        self._bare = bare
        self._exported: dict[str, str] | None = None
        self.servers: list[str] = []

    def __enter__(self) -> Self:
        self._directory = Path(tempfile.mkdtemp(prefix="quorate-"))
        self._variables = {"QUORATE_DIR": str(self._directory), "QUORATE_BIN": self._program}
        self._start_guard()
        try:
            self._start()
        except BaseException:
            self.__exit__()
            raise
        if not _ENVIRONMENTS:
            _ENVIRONMENTS.append({name: os.environ.get(name) for name in self.environment})
        self._exported = self.environment
        _ENVIRONMENTS.append(self._exported)
        TEST_CLUSTERS.append(self.servers)
        _use_newest_environment()
        return self

    def __exit__(self, *_: object) -> None:
        if self._exported:
            _ENVIRONMENTS[:] = [each for each in _ENVIRONMENTS if each is not self._exported]
            self._exported = None
            TEST_CLUSTERS.remove(self.servers)
            _use_newest_environment()
            if len(_ENVIRONMENTS) == 1:
                _ENVIRONMENTS.clear()
        if self._lifeline.closed:
            return
        try:
            # The guard would do the same, but could not report a failure.
            self.dev("down", "--clean")
            shutil.rmtree(self._directory, ignore_errors=True)
            self._guard.kill()
        finally:
            _LIFELINES.discard(self._lifeline)
            self._lifeline.close()
            self._guard.wait()

    def _start_guard(self) -> None:
        reading, writing = os.pipe()
        self._lifeline = FileIO(writing, "w")
        _LIFELINES.add(self._lifeline)
        with FileIO(reading) as guard_input:
            self._guard = subprocess.Popen(
                ["/bin/sh", "-c", _GUARD, self._program],
                env={**os.environ, **self._variables},
                stdin=guard_input,
                stdout=subprocess.DEVNULL,
                stderr=subprocess.DEVNULL,
                # A signal to the tests' process group does not reach it.
                start_new_session=True,
            )

    def _start(self) -> None:
        flags = ["--tls"] * self._tls + ["--bare"] * self._bare
        # Not the shared generator, which test runners seed alike in all their processes.
        for left, base in enumerate(random.SystemRandom().sample(_BASE_PORTS, _STARTS), 1 - _STARTS):
            try:
                self.dev("up", str(self._size), "--base-port", str(base), *flags)
            except RuntimeError as error:
                if left == 0 or "in use" not in str(error):
                    raise
                self.dev("down", "--clean")
            else:
                scheme = "https" if self._tls else "http"
                self.servers = [f"{scheme}://127.0.0.1:{base + n}" for n in range(1, self._size + 1)]
                return

    def dev(self, *arguments: str) -> str:
        """Runs a command of `quorate dev`, such as `dev("kill", "S1")`, and returns its output."""
        # With the lifeline as its input, the guard also waits for a command that is still starting servers.
        # It gets a copy, because gevent starts programs with `os.fork`, which closes the original.
        with FileIO(os.devnull if self._lifeline.closed else os.dup(self._lifeline.fileno()), "w") as lifeline:
            done = subprocess.run(
                [self._program, "dev", *arguments],
                env={**os.environ, **self._variables},
                stdin=lifeline,
                capture_output=True,
                encoding="utf-8",
                check=False,
            )
        if done.returncode:
            raise RuntimeError(f"`quorate dev {' '.join(arguments)}` failed: {done.stderr.strip()}")
        return done.stdout

    @property
    def environment(self) -> dict[str, str]:
        """The variables with which `Client()` and other processes find this cluster."""
        keys = self._directory / "keys"
        return {
            "QUORATE_SERVERS": ",".join(self.servers),
            "QUORATE_CA": str(keys / "ca.pem") if self._tls else "",
            "QUORATE_TOKEN_FILE": str(keys / "admin.token") if self._tls else "",
        }

    def client(self, *, timeout: Duration = 30) -> Client:
        """Returns a new client. Its timeout is long, because test machines are often busy."""
        token, ca = self._credentials()
        return Client(self.servers, token=token, ca=ca, timeout=timeout)

    def async_client(self, *, timeout: Duration = 30) -> AsyncClient:
        """Returns a new client for asyncio."""
        token, ca = self._credentials()
        return AsyncClient(self.servers, token=token, ca=ca, timeout=timeout)

    def _credentials(self) -> tuple[str | None, Path | None]:
        keys = self._directory / "keys"
        return ((keys / "admin.token").read_text(), keys / "ca.pem") if self._tls else (None, None)
