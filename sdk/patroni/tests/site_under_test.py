"""Three secured Quorate nodes, and Patroni members with a real PostgreSQL each, all on the loopback interface."""

import json
import os
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
import urllib.request
import zipfile
from contextlib import ExitStack, suppress
from importlib.util import find_spec
from pathlib import Path

import psutil
import psycopg
from quorate.testing import DevCluster

PACKAGE = Path(__file__).resolve().parents[1]
PREFIX = "/service/shop/"
# The lowest values that Patroni accepts.
TIMES = {"ttl": 20, "loop_wait": 1, "retry_timeout": 9}
# PostgreSQL refuses to run as root. In a user namespace, root is `nobody`, and still owns its files.
UNPRIVILEGED = ["unshare", "--map-user=65534", "--map-group=65534"] if os.geteuid() == 0 else []


def until(what, condition, seconds=120):
    """Returns the first true result of `condition`."""
    deadline = time.monotonic() + seconds
    while not (result := condition()):
        assert time.monotonic() < deadline, f"not within {seconds} s: {what}"
        time.sleep(0.1)
    return result


def free_port():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return listener.getsockname()[1]


def install(directory):
    """Builds the wheel, and unpacks it over a copy of Patroni, as pip would in a shared environment."""
    source, modules = directory / "source", directory / "modules"
    shutil.copytree(PACKAGE, source)
    build = "from setuptools.build_meta import build_wheel; build_wheel('dist')"
    subprocess.run([sys.executable, "-c", build], cwd=source, check=True, capture_output=True)
    shutil.copytree(Path(find_spec("patroni").origin).parent, modules / "patroni")
    (wheel,) = (source / "dist").iterdir()
    with zipfile.ZipFile(wheel) as archive:
        files = [name for name in archive.namelist() if ".dist-info/" not in name]
        assert files == ["patroni/dcs/quorate.py"], "it must replace no file of Patroni"
        archive.extractall(modules)
    return modules


class Member:
    """One Patroni with its PostgreSQL."""

    def __init__(self, site, name):
        self.name = name
        self.port = free_port()
        self.config = site.directory / f"{name}.yml"
        self.log = site.directory / f"{name}.log"
        self._site = site
        self._data = site.directory / name
        self._api = f"127.0.0.1:{free_port()}"
        address = f"127.0.0.1:{self.port}"
        settings = {
            "scope": "shop",
            "name": name,
            "quorate": site.settings,
            "restapi": {"listen": self._api, "connect_address": self._api},
            "bootstrap": {"dcs": {**TIMES, "synchronous_mode": True}},
            "postgresql": {
                "listen": address,
                "connect_address": address,
                # The PATH can mix the programs of two versions.
                "bin_dir": str(Path(shutil.which("postgres")).resolve().parent),
                "data_dir": str(self._data),
                "pgpass": str(site.directory / f"{name}.pgpass"),
                "authentication": {"superuser": {"username": "postgres"}, "replication": {"username": "copier"}},
                "parameters": {"unix_socket_directories": "", "shared_buffers": "16MB", "fsync": "off"},
                "pg_hba": ["host all all 127.0.0.1/32 trust", "host replication all 127.0.0.1/32 trust"],
                "basebackup": {"checkpoint": "fast"},
            },
        }
        self.config.write_text(json.dumps(settings))

    def start(self):
        with self.log.open("a") as log:
            command = [*UNPRIVILEGED, sys.executable, "-m", "patroni", self.config]
            self._process = subprocess.Popen(command, env=self._site.environment, stdout=log, stderr=log)

    def kill(self):
        """Ends Patroni and its PostgreSQL at once, as a power cut would."""
        self._process.kill()
        self._process.wait()
        with suppress(FileNotFoundError, psutil.NoSuchProcess):
            pid_file = self._data / "postmaster.pid"
            postmaster = psutil.Process(int(pid_file.read_text().split()[0]))
            pid_file.unlink()
            # It then removes its shared memory.
            postmaster.send_signal(signal.SIGQUIT)

    def answers(self, role):
        """Whether Patroni's health check for a role, such as `primary`, passes."""
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        try:
            with opener.open(f"http://{self._api}/{role}", timeout=5):
                return True
        except OSError:
            return False

    def connect(self):
        return psycopg.connect(host="127.0.0.1", port=self.port, user="postgres", autocommit=True)

    def is_writable(self):
        with self.connect() as database:
            return database.execute("SHOW transaction_read_only").fetchone() == ("off",)

    def orders(self):
        with self.connect() as database:
            return [order for (order,) in database.execute("SELECT id FROM orders ORDER BY id")]


class Site:
    """A `with` statement starts a primary with a table `orders`, and a synchronous standby."""

    def __enter__(self):
        with ExitStack() as stack:
            self.directory = Path(stack.enter_context(tempfile.TemporaryDirectory(ignore_cleanup_errors=True)))
            self.cluster = stack.enter_context(DevCluster(3, tls=True, bare=False))
            token = self.directory / "patroni.token"
            grants = [f"--allow={service}:{PREFIX}*=write" for service in ("counter", "register")]
            token.write_text(self.quorate("token", "create", "patroni", *grants))
            self.settings = {"servers": self.cluster.servers, "ca": os.environ["QUORATE_CA"], "token_file": str(token)}
            paths = [install(self.directory), PACKAGE.parent / "python/src", *filter(None, sys.path)]
            kept = {name: value for name, value in os.environ.items() if not name.startswith("QUORATE_")}
            self.environment = {**kept, "PYTHONPATH": os.pathsep.join(map(str, paths))}
            self.members = [Member(self, name) for name in ("pg1", "pg2")]
            for member, role in zip(self.members, ("primary", "synchronous"), strict=True):
                member.start()
                stack.callback(lambda member=member: print(member.log.read_text()[-5000:]))
                stack.callback(member.kill)
                until(f"{member.name} is {role}", lambda member=member, role=role: member.answers(role))
            with self.members[0].connect() as database:
                database.execute("CREATE TABLE orders (id int PRIMARY KEY)")
            self._stack = stack.pop_all()
        return self

    def __exit__(self, *_):
        self._stack.close()

    def quorate(self, *arguments):
        program = os.environ.get("QUORATE_BIN", "quorate")
        return subprocess.run([program, *arguments], check=True, stdout=subprocess.PIPE, text=True).stdout

    def patronictl(self, *arguments):
        command = [sys.executable, "-c", "from patroni.ctl import ctl; ctl()", "-c", self.members[0].config, *arguments]
        return subprocess.run(command, env=self.environment, check=True, stdout=subprocess.PIPE, text=True).stdout

    def kill_quorate_primary(self):
        """Kills it, and waits until its detector has restarted it."""
        before = until("Quorate has settled", lambda: self._settled_after(term=0))
        self.cluster.dev("kill", before["primary"])
        until("Quorate has settled again", lambda: self._settled_after(before["term"]))

    def wait_for_an_older_primary(self):
        """A detector delays each restart longer while its server keeps dying within 10 s of its start."""

        def is_old():
            status = self._settled_after(term=0)
            return status and any(s["name"] == status["primary"] and s["uptime_secs"] > 10 for s in status["servers"])

        until("Quorate's primary has run for 10 s", is_old)

    def _settled_after(self, term):
        status = json.loads(self.quorate("cluster", "status", "--json"))
        return status["settled"] and status["term"] > term and status

    def insert(self, member, orders):
        with member.connect() as database:
            for order in orders:
                database.execute("INSERT INTO orders VALUES (%s)", [order])

    def was_demoted(self, member):
        return "demot" in member.log.read_text().lower()
