"""Notices early that a request waits at a server that is not the primary any more.

A second copy of the request would add load just when the cluster is slow. So the client asks a second
server who leads, which answers as soon as a primary has confirmed that.
"""

import math

from .._core.request import Request
from .._core.servers import Servers
from .._runtime.base import Runtime
from .http import Http

_QUESTION = Request("GET", "/v1/status?confirm=true")


class Lookout:
    """All waiting requests share one question."""

    def __init__(self, runtime: Runtime, http: Http, servers: Servers, attempt_timeout: float) -> None:
        self._http = http
        self._servers = servers
        self._attempt_timeout = attempt_timeout
        self._slow = ""
        self._task = runtime.spawn(self._ask, after=math.inf, is_long=True)

    def start(self, slow: str) -> None:
        if len(self._servers.addresses) > 1:
            self._slow = slow
            self._task.wake()

    async def _ask(self) -> float:
        slow = self._slow
        if other := next((url for url in self._servers.order if url != slow), None):
            status = await self._http.attempt(_QUESTION, other, self._attempt_timeout, math.inf)
            if isinstance(status, dict) and self._servers.addresses.get(str(status.get("primary")), slow) != slow:
                self._http.pool(slow).move_attempts()
        return math.inf
