"""Checks that the configured addresses belong to one cluster.

Otherwise the first answer would choose the cluster, and two programs with the same list could each hold "the same"
lock. So before its first request, a client asks all addresses at once. Those that are down do not count.
"""

import math
import time
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial

from .._core.retry import Failure, Kind
from .._core.servers import Servers
from .._runtime.base import Runtime
from .._runtime.waits import Flag, NoSlotError, Slots
from .http import Http

# How long the first request waits for an address that hangs.
_LIMIT = 0.5


@dataclass
class _Round:
    until: float
    done: list[Flag] = field(default_factory=list)
    # The cluster of each address that has answered.
    answers: dict[str, str] = field(default_factory=dict)


class Survey:
    def __init__(self, runtime: Runtime, http: Http, servers: Servers) -> None:
        self._runtime = runtime
        self._http = http
        self._servers = servers
        self._turn = Slots(runtime)
        # The questions in flight. They outlast a caller that is cancelled, or impatient callers would never pass.
        self._round: _Round | None = None
        self.is_due = servers.cluster is None and len(set(servers.given)) > 1
        # What every attempt gets, if the addresses belong to several clusters.
        self.failure: Failure | None = None

    async def run(self, deadline: float) -> None:
        """Leaves the request half of its time."""
        now = time.monotonic()
        limit = min(_LIMIT, (deadline - now) / 2)
        # A signal handler may wait behind the call that it has interrupted.
        with suppress(NoSlotError):
            await self._turn.run(self._ask_all, now + limit, timeout=2 * limit)

    async def _ask_all(self, until: float) -> None:
        if not self.is_due or time.monotonic() >= until:
            return
        asked = self._round = self._round or self._start(until)
        for done in asked.done:
            await done.wait(asked.until - time.monotonic())
        found, self._round = asked.answers.copy(), None
        if len(set(found.values())) > 1:
            listed = "; ".join(f"{server} belongs to cluster {cluster}" for server, cluster in found.items())
            cause = f"wrong_cluster: the list of servers mixes clusters: {listed}. Correct it, or pass `cluster`"
            self.failure = Failure(Kind.FINAL, cause, problem={"code": "wrong_cluster"})
        for server in self._servers.given:
            if found and server not in found:
                self._servers.avoid(server)
        self.is_due = not found and not self._servers.have_answered

    def _start(self, until: float) -> _Round:
        asked = _Round(until)
        for server in self._servers.given:
            asked.done.append(done := Flag(self._runtime))
            self._runtime.spawn(partial(self._ask, server, asked, done), after=math.inf, is_long=True).demand()
        return asked

    async def _ask(self, server: str, asked: _Round, done: Flag) -> None:
        if cluster := await self._http.cluster_at(server, asked.until):
            asked.answers[server] = cluster
        done.set()
