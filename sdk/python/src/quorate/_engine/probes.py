"""Tests addresses in the background, so that no request waits for one that may be unreachable."""

import math
import time
from functools import partial

from .._core.request import Request
from .._core.retry import Failure, Kind
from .._core.servers import Servers
from .._runtime.base import Runtime, Task
from .._runtime.waits import Flag
from .http import Http

_PROBE = Request("GET", "/v1/cluster/whoami")
# The shortest time between two probes of an address.
_INTERVAL = 0.25
# The interval after an untrusted certificate. Trust rarely changes, and each probe costs a TLS handshake.
_DISTRUST_INTERVAL = 5
_GROWTH_MAX = 8


class Probes:
    """At most one probe of each address is in flight."""

    def __init__(self, runtime: Runtime, http: Http, servers: Servers, attempt_timeout: float) -> None:
        self._runtime = runtime
        self._http = http
        self._servers = servers
        self._attempt_timeout = attempt_timeout
        self._tasks: dict[str, Task] = {}
        self._due: dict[str, float] = {}
        self._growth: dict[str, int] = {}
        # Its waiters wake whenever an address becomes usable. It never stays set.
        self.found = Flag(runtime)

    def start_all(self) -> None:
        for server in self._servers.doubtful():
            self.start(server)

    def start(self, server: str) -> None:
        if time.monotonic() >= self._due.get(server, 0):
            task = self._runtime.spawn(partial(self._probe, server), after=math.inf, is_long=True)
            self._tasks.setdefault(server, task).demand()

    async def _probe(self, server: str) -> float:
        servers, growth = self._servers, self._growth.pop(server, 1)
        was_usable = server in servers.usable()
        try:
            self._due[server] = math.inf
            answer = await self._http.attempt(_PROBE, server, self._attempt_timeout * growth, math.inf)
        finally:
            self._due[server] = time.monotonic() + _INTERVAL
        if not isinstance(answer, Failure):
            if server == servers.primary:
                servers.prefer(server)
        elif answer.kind is Kind.SLOW:
            self._growth[server] = min(growth * 2, _GROWTH_MAX)
            is_news = server not in servers.silent
            servers.avoid(server, is_silent=True)
            if was_usable and is_news:
                self.start_all()
        elif answer.is_useless:
            servers.disprove(server)
            if answer.is_untrusted:
                self._due[server] = time.monotonic() + _DISTRUST_INTERVAL
        if server in servers.usable() and server not in servers.silent:
            for other in servers.silent.copy().difference(servers.usable()):
                self._http.pool(other).move_attempts()
            self.found.set()
            self.found.clear()
        return math.inf
