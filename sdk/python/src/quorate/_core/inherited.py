"""The fences of the locks and jobs under which this process runs, as `quorate lock run` and `jobs work` pass them on.

- `QUORATE_FENCES` lists them, outermost first: `CLUSTER:TOKEN:lock` for a lock, and `CLUSTER:TOKEN` for a job.
- `QUORATE_FENCE` is the token of the innermost lock. A script leaves its fences by clearing this variable, so a
  list with a lock counts only while it is set. If the list has no lock, the token's cluster is unknown, so it goes
  to any cluster.
- `QUORATE_JOB` is the number of the innermost job.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass

from .errors import RefusedError
from .session import FENCES_MAX, Fences

_TOKEN = re.compile(r"[1-9][0-9]{0,15}")
_ENTRY = re.compile(rf"([0-9a-f]{{32}}):({_TOKEN.pattern})(:lock)?")
_MALFORMED = (
    "QUORATE_FENCES or QUORATE_FENCE is malformed; leave both as `quorate lock run` and `quorate jobs work` set them, "
    "or unset them"
)


@dataclass(frozen=True)
class Fence:
    """A token means nothing in another cluster than the one that granted it."""

    cluster: str | None
    token: int
    is_lock: bool

    def applies_to(self, cluster: str | None) -> bool:
        """A proxy may hide the id. That cluster may be the one that granted the token."""
        return cluster is None or self.cluster in (None, cluster)


class Inherited:
    """The fences in an environment."""

    def __init__(self, environment: Mapping[str, str]) -> None:
        listed = environment.get("QUORATE_FENCES")
        self.fences = [_parse(entry) for entry in listed.split(",")] if listed else []
        innermost = environment.get("QUORATE_FENCE")
        if any(fence.is_lock for fence in self.fences):
            if not innermost:
                self.fences = []
        elif innermost:
            if not _TOKEN.fullmatch(innermost):
                raise ValueError(_MALFORMED)
            self.fences.append(Fence(None, int(innermost), is_lock=True))
        number = environment.get("QUORATE_JOB", "")
        jobs = [fence for fence in self.fences if not fence.is_lock]
        # The number and the fence of the innermost job.
        self.job = (int(number), jobs[-1]) if jobs and number.isdecimal() else None

    def added_to(self, own: Fences, cluster: str | None) -> Fences:
        """Returns all tokens for a command to this cluster."""
        inherited = [fence.token for fence in self.fences if fence.applies_to(cluster)]
        tokens = tuple(dict.fromkeys([*own, *inherited]))
        if len(tokens) > FENCES_MAX:
            cause = f"the command would carry {len(tokens)} fencing tokens, but the limit is {FENCES_MAX}"
            raise RefusedError(f"bad_request: {cause}; nest fewer locks and jobs", code="bad_request")
        return tokens

    def drop(self, dropped: Fence) -> None:
        self.fences = [fence for fence in self.fences if fence is not dropped]


def _parse(entry: str) -> Fence:
    match = _ENTRY.fullmatch(entry.lower())
    if not match:
        raise ValueError(_MALFORMED)
    return Fence(match[1], int(match[2]), is_lock=match[3] is not None)
