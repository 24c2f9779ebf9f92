"""The environment of a measurement: machine, disk and versions."""

import os
import platform
import re
import shutil
import statistics
import subprocess
import time
from datetime import datetime, timezone
from pathlib import Path

from systems import Failed

SYNCS = 200
# Older versions of etcd read far more slowly, which would flatter Quorate.
FAIR_ETCD = (3, 5)
OLD_ETCD = ("This etcd is older than 3.5, so the ratios to it flatter Quorate. Put a newer one into the PATH "
            "(Debian 13: apt-get install etcd-server), or give --etcd PATH.")


def lines_of(*command):
    """The lines that a command prints. Returns [""] if it fails."""
    try:
        done = subprocess.run([str(word) for word in command], capture_output=True, text=True, check=False)
    except OSError:
        return [""]
    return done.stdout.strip().split("\n") if done.returncode == 0 else [""]


def etcd_version(program):
    """The version of an etcd binary as a tuple, which is empty if it prints none."""
    found = re.search(r"Version: (\d+)\.(\d+)\.(\d+)", lines_of(program, "--version")[0])
    return tuple(map(int, found.groups())) if found else ()


def newest_etcd():
    """The newest etcd in the PATH, or None."""
    found = (shutil.which("etcd", path=directory) for directory in os.get_exec_path())
    return max(filter(None, found), key=etcd_version, default=None)


def redis_version(program):
    found = re.search(r"(\w+) server v=(\S+)", lines_of(program, "--version")[0], re.I)
    return f"{found[1]} {found[2]}" if found else f"{Path(program).name} of an unknown version"


def file_system(directory):
    """The type of the directory's file system, and its device."""
    words = lines_of("df", "--output=fstype,source", directory)[-1].split()
    return tuple(words) if len(words) == 2 else ("unknown", "unknown")


def has_journal(directory):
    """Whether the directory's ext4 file system has a journal, which makes syncs slower."""
    number = os.stat(directory).st_dev
    block, journals = Path(f"/sys/dev/block/{os.major(number)}:{os.minor(number)}"), Path("/proc/fs/jbd2")
    if not block.exists() or not journals.is_dir():
        return True
    return any(journals.glob(f"{block.resolve().name}-*"))


def check_disk(directory):
    kind, _ = file_system(directory)
    if kind in ("tmpfs", "ramfs"):
        raise Failed(f"{directory} is on {kind}, which is in memory: name a directory on a disk with --dir")


def sync_us(directory):
    """The median time to append 100 bytes to a file and to sync them, in microseconds."""
    path, times = Path(directory) / "sync", []
    with open(path, "wb", buffering=0) as file:
        for _ in range(SYNCS):
            begun = time.perf_counter()
            file.write(bytes(100))
            os.fdatasync(file.fileno())
            times.append(time.perf_counter() - begun)
    path.unlink()
    return round(statistics.median(times) * 1e6, 1)


def describe_machine(directory):
    model = re.search(r"^model name\s*: (.*)$", Path("/proc/cpuinfo").read_text(encoding="utf-8"), re.M)
    kind, _ = file_system(directory)
    if kind == "ext4" and not has_journal(directory):
        kind = "ext4 without a journal"
    load = Path("/proc/loadavg").read_text(encoding="utf-8").split()[0]
    return (f"on {datetime.now(timezone.utc):%Y-%m-%d}, with {os.cpu_count()} cores "
            f"({model[1] if model else platform.machine()}), Linux {platform.release().partition('-')[0]}, {kind}, "
            f"and a load average of {load} at the start")


def describe_systems(programs):
    """For each system, its name and version."""
    versions = {name: " at ".join(lines_of(programs[name], "--version")[:2])
                for name in ("quorate", "baseline") if name in programs}
    if "baseline" in programs:
        versions["baseline"] = "the baseline " + versions["baseline"]
    if "etcd" in programs:
        version = etcd_version(programs["etcd"])
        remark = " (**older than 3.5, which flatters Quorate**)" if version < FAIR_ETCD else ""
        versions["etcd"] = f"etcd {'.'.join(map(str, version))}{remark}"
    if "nats" in programs:
        versions["nats"] = "NATS " + lines_of(programs["nats"], "--version")[0].rpartition("v")[2]
    if "redis" in programs:
        versions["redis"] = redis_version(programs["redis"])
    if "replicated" in programs:
        versions["replicated"] = redis_version(programs["replicated"]) + " with replicas"
    return versions
