"""The addresses that a client can use, their order, and the cluster that they must belong to."""

import ipaddress
import itertools
import math
import re
import time
from collections.abc import Iterable
from functools import lru_cache
from typing import Any
from urllib.parse import urlsplit

from .errors import redacted

# A cluster has a dozen servers at most.
_LEARNED_MAX = 64
_ADDRESS = re.compile(r"(https?://)?([a-z0-9_.-]+|\[[0-9a-f:.]+\])(?::([0-9]{1,5}))?/?")
CLUSTER_ID = re.compile(r"[0-9a-f]{32}")


def parse(text: str) -> str:
    """Returns an address as `http://HOST:PORT` or `https://HOST:PORT`."""
    if "@" in text:
        # The text may contain a password, so the error does not repeat it.
        raise ValueError("a server's address must not contain a user name or a password")
    match = _ADDRESS.fullmatch(text.strip().lower())
    # A bare host would mean port 80, which is rarely meant.
    if match and (match[1] or match[3]):
        scheme = match[1] or "http://"
        port = int(match[3] or (443 if scheme == "https://" else 80))
        if 0 < port < 65536 and _is_host(match[2]):
            return f"{scheme}{match[2]}:{port}"
    raise ValueError(f"{redacted(text)!r} is not a server's address; expected http://HOST:PORT or https://HOST:PORT")


def _is_host(host: str) -> bool:
    if host.startswith("[") or host.replace(".", "").isdigit():
        return ip_address(host.strip("[]")) is not None
    return all(0 < len(label) < 64 for label in host.removesuffix(".").split("."))


def ip_address(host: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address | None:
    try:
        return ipaddress.ip_address(host)
    except ValueError:
        return None


def advertised(text: object) -> str | None:
    """Parses an address that a server has sent. Returns None if it is unusable."""
    try:
        return parse(text) if isinstance(text, str) else None
    except ValueError:
        return None


def is_tls(url: str) -> bool:
    return url.startswith("https://")


@lru_cache(maxsize=128)
def keeps_secret(url: str) -> bool:
    """Whether nobody on the network can read what is sent to this address."""
    if is_tls(url):
        return True
    host = urlsplit(url).hostname or ""
    address = ip_address(host)
    return address.is_loopback if address else host == "localhost"


class Servers:
    """The configured addresses and those of the members, in the order in which a request tries them.

    The configured ones always stay, because the advertised ones may be unreachable from here. An address
    is *proven* once it has answered as this cluster. Requests use those, and probes test the others.
    """

    def __init__(self, given: Iterable[str], cluster: str | None, *, discovers: bool = True) -> None:
        self.given = tuple(given)
        # All known addresses. The lowest rank comes first.
        self._ranks = dict.fromkeys(self.given, 0)
        self._moves = itertools.count(1)
        self._membership: tuple[int, ...] = ()
        # With the time of their last answer.
        self._proven: dict[str, float] = {}
        # The addresses whose last attempt timed out, and those at which something else has answered.
        self.silent: set[str] = set()
        self.disproven: set[str] = set()
        self.discovers = discovers
        self.primary: str | None = None
        # The usable addresses of the members, by their names.
        self.addresses: dict[str, str] = {}
        self.cluster = cluster
        self.have_answered = False

    @property
    def order(self) -> tuple[str, ...]:
        ranks = self._ranks.copy()
        return tuple(sorted(ranks, key=ranks.__getitem__))

    def usable(self) -> list[str]:
        """Where a request may go, the best first. It is never empty."""
        order = self.order
        return (
            [url for url in order if url in self._proven and url not in self.silent]
            or [url for url in order if url in self._proven]
            or [url for url in order if url in self.given]
        )

    def best(self) -> str:
        """The first usable address. Each request asks, so the usual case builds no list."""
        ranks = self._ranks.copy()
        first = min(ranks, key=ranks.__getitem__)
        return first if first in self._proven and first not in self.silent else self.usable()[0]

    def doubtful(self) -> list[str]:
        """What to probe after a failure: the addresses that are not usable, and silent ones among several."""
        usable = self.usable()
        return [url for url in self.order if url not in usable or (url in self.silent and len(usable) > 1)]

    def unheard_for(self, url: str) -> float:
        return time.monotonic() - self._proven.get(url, -math.inf)

    def prefer(self, url: str) -> None:
        if url in self._ranks:
            self._ranks[url] = -next(self._moves)

    def avoid(self, url: str, *, is_silent: bool = False) -> None:
        if url in self._ranks:
            self._ranks[url] = next(self._moves)
        if is_silent:
            self.silent.add(url)

    def disprove(self, url: str) -> None:
        self._proven.pop(url, None)
        self.disproven.add(url)

    def hint(self, url: str) -> None:
        """Records the address that a server has named as the primary's."""
        self.primary = url
        if self.discovers and len(self._ranks) < len(self.given) + _LEARNED_MAX:
            self._ranks.setdefault(url, 0)

    def answered(self, url: str, cluster: str, *, success: bool) -> bool:
        """Records a response. Returns False if it has the id of another cluster.

        The first success pins the id. An error does not, because it may come from another role.
        """
        self.silent.discard(url)
        if cluster != self.cluster and not CLUSTER_ID.fullmatch(cluster):
            return True
        if success and self.cluster is None:
            self.cluster = cluster
        if self.cluster not in (None, cluster):
            self.disprove(url)
            return False
        self._proven[url] = time.monotonic()
        self.disproven.discard(url)
        self.have_answered = True
        return True

    def learn(self, status: dict[str, Any]) -> str | None:
        """Takes the members from `GET /v1/cluster`. Returns the address of the primary."""
        log_id = (status.get("membership") or {}).get("log_id") or ""
        membership = tuple(int(number) for number in re.findall("[0-9]+", log_id))
        members = {
            url: server.get("name")
            for server in status.get("servers", [])[:_LEARNED_MAX]
            if server.get("role") != "witness" and (url := advertised(server.get("url")))
        }
        # A server that lags behind reports an older membership.
        if not members or membership < self._membership:
            return None
        self._membership = membership
        known = [*self.given, *members] if self.discovers else self.given
        self._ranks = {url: self._ranks.get(url, 0) for url in known}
        self.addresses = {str(members[url]): url for url in known if url in members}
        self.primary = self.addresses.get(status.get("primary") or "")
        return self.primary
