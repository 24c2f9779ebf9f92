"""Finds the clusters of `quorate dev up`. Each of their processes describes its cluster in a variable."""

import json
import os
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

_VARIABLE = b"_QUORATE_TRIAL="

# The addresses of each `DevCluster` that runs in this process.
TEST_CLUSTERS: list[list[str]] = []


class Trial(NamedTuple):
    """A running trial cluster."""

    # Its file ca.pem, if it is secured.
    ca: str | None
    # The shell commands that lead clients to it, and that stop it.
    select: str
    stop: str


def trials_beside(login: str) -> Iterator[Trial]:
    """Yields the cluster of each such process whose user saves logins in the file `login`."""
    for process in Path("/proc").glob("[0-9]*"):
        try:
            trial = _trial_of(process, login)
        except (OSError, ValueError, KeyError):
            continue  # The process has exited, or its user has no login.
        if trial:
            yield trial


def _trial_of(process: Path, login: str) -> Trial | None:
    if process.stat().st_uid != os.geteuid():
        return None
    for variable in (process / "environ").read_bytes().split(b"\0"):
        if variable.startswith(_VARIABLE):
            fields = json.loads(variable.removeprefix(_VARIABLE))
            # In a container, the same path is another file.
            if os.path.samefile(f"{process}/root{fields['login']}", login):
                return Trial(fields["ca"], fields["select"], fields["stop"])
    return None
