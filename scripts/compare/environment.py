"""The environment of a measurement: machine, disk and versions."""

import os
import platform
import re
import statistics
import subprocess
import time
from datetime import datetime, timezone
from pathlib import Path

from systems import Failed

SYNCS = 200


def lines_of(*command):
    """The lines that a command prints. Returns [""] if it fails."""
    try:
        done = subprocess.run([str(word) for word in command], capture_output=True, text=True, check=False)
    except OSError:
        return [""]
    return done.stdout.strip().split("\n") if done.returncode == 0 else [""]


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


def describe(directory, programs):
    """Describes the environment in a few sentences."""
    version = lines_of(programs["quorate"], "--version")
    versions = [" at ".join(version[:2])]
    if "baseline" in programs:
        versions.append("the baseline " + " at ".join(lines_of(programs["baseline"], "--version")[:2]))
    if "etcd" in programs:
        versions.append("etcd " + lines_of(programs["etcd"], "--version")[0].rpartition(" ")[2])
    if "redis-server" in programs:
        found = re.search(r"v=(\S+)", lines_of(programs["redis-server"], "--version")[0])
        versions.append(f"Redis {found[1] if found else 'of an unknown version'}")
    model = re.search(r"^model name\s*: (.*)$", Path("/proc/cpuinfo").read_text(encoding="utf-8"), re.M)
    kind, device = file_system(directory)
    if kind == "ext4" and not has_journal(directory):
        kind = "ext4 without a journal"
    load = Path("/proc/loadavg").read_text(encoding="utf-8").split()[0]
    return (f"Measured on {datetime.now(timezone.utc):%Y-%m-%d} with `scripts/compare.sh`: {', '.join(versions)}; "
            f"{os.cpu_count()} cores ({model[1] if model else platform.machine()}), Linux {platform.release()}, "
            f"{kind} on {device}. The load average before the measurement was {load}.")
