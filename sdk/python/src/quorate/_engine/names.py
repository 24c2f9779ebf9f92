"""Looks host names up. A lookup is shared, outlives the attempt that began it, and its answer is kept."""

import math
import os
import socket
import threading
import time

from .._core.servers import ip_address
from .._runtime.base import Endpoint, Runtime, WireError

# The age at which an answer is refreshed: usually, and after a connection or the lookup has failed.
_REFRESH = 30
_REFRESH_AFTER_FAILURE = 0.25
_POLL_FIRST = 0.001
_POLL_MAX = 0.05

# Loads the codec now. A fork during its import on another thread would leave the child with a held lock.
"quorate".encode("idna")


class Name:
    """The endpoints of one address, for all engines of a client."""

    def __init__(self, host: str, port: int) -> None:
        self.host = host
        self._port = port
        self.endpoints: list[Endpoint] = []
        self._answered = -math.inf
        self._error = "no answer yet"
        # The lookup in progress, by process, because its thread does not survive a fork.
        self._lookups: dict[int, threading.Thread] = {}
        if address := ip_address(host):
            self.endpoints = [(socket.AF_INET if address.version == 4 else socket.AF_INET6, (host, port))]
            self._answered = math.inf

    @property
    def is_pending(self) -> bool:
        return os.getpid() in self._lookups

    def begin(self) -> None:
        """Starts a lookup, unless the last one is recent."""
        self._refresh(_REFRESH if self.endpoints else _REFRESH_AFTER_FAILURE)

    async def resolve(self, runtime: Runtime, deadline: float) -> list[Endpoint]:
        """Waits only if there has never been an answer."""
        await resolve_any([self], runtime, deadline)
        if not self.endpoints:
            raise WireError(f"the DNS lookup of {self.host} failed: {self._error}")
        return self.endpoints

    def avoid(self, endpoint: Endpoint) -> None:
        """Puts an endpoint last, and asks whether the name has moved."""
        self.endpoints = sorted(self.endpoints, key=lambda each: each == endpoint)
        self._refresh(_REFRESH_AFTER_FAILURE)

    def _refresh(self, age: float) -> None:
        if time.monotonic() - self._answered < age:
            return
        # Nothing can interrupt a lookup. So it has a thread for which neither `close` nor the exit waits.
        thread = threading.Thread(target=self._look_up, name="quorate-dns", daemon=True)
        try:
            if self._lookups.setdefault(os.getpid(), thread) is thread:
                thread.start()
        except RuntimeError:
            self._look_up()
        except BaseException:
            self._lookups.clear()
            raise

    def _look_up(self) -> None:
        try:
            rows = socket.getaddrinfo(self.host, self._port, type=socket.SOCK_STREAM)
            found: list[Endpoint] = [(row[0], row[4]) for row in rows]
            self.endpoints = list(dict.fromkeys([*(each for each in self.endpoints if each in found), *found]))
        except OSError as error:
            self._error = str(error)
        finally:
            self._answered = time.monotonic()
            self._lookups.clear()


async def resolve_any(names: list[Name], runtime: Runtime, deadline: float) -> None:
    """Waits until one name has endpoints, or all have failed. It polls, because it may run on any thread or loop."""
    for name in names:
        name.begin()
    pause = _POLL_FIRST
    while any(name.is_pending for name in names) and not any(name.endpoints for name in names):
        if (left := deadline - time.monotonic()) <= 0:
            return
        await runtime.sleep(min(pause, left))
        pause = min(pause * 2, _POLL_MAX)
