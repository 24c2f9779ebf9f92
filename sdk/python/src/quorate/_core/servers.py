"""The addresses that a client can use, their order, and the cluster that they must belong to."""

import ipaddress
import re
from collections.abc import Iterable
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
        return _ip(host.strip("[]")) is not None
    return all(0 < len(label) < 64 for label in host.removesuffix(".").split("."))


def _ip(host: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address | None:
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


def keeps_secret(url: str) -> bool:
    """Whether nobody on the network can read what is sent to this address."""
    if is_tls(url):
        return True
    host = urlsplit(url).hostname or ""
    address = _ip(host)
    return address.is_loopback if address else host == "localhost"


class Servers:
    """The configured addresses and those of the members, in the order in which a request tries them.

    The configured ones always stay, because the advertised ones may be unreachable from here. Each
    change replaces `order` as a whole, so the engines of several threads can share this.
    """

    def __init__(self, given: Iterable[str], cluster: str | None) -> None:
        self._given = self.order = tuple(dict.fromkeys(given))
        self._membership: tuple[int, ...] = ()
        self.cluster = cluster
        self.have_answered = False

    def prefer(self, url: str) -> None:
        self.order = (url, *self._without(url)[: len(self._given) + _LEARNED_MAX])

    def avoid(self, url: str) -> None:
        if url in self.order:
            self.order = (*self._without(url), url)

    def _without(self, url: str) -> list[str]:
        return [other for other in self.order if other != url]

    def is_ours(self, cluster: str, *, success: bool) -> bool:
        """Checks the cluster id of a response. The first success pins it.

        An error does not, because it may come from another role at a wrong address.
        """
        if not CLUSTER_ID.fullmatch(cluster):
            return True
        if success and self.cluster is None:
            self.cluster = cluster
        if self.cluster not in (None, cluster):
            return False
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
        known = [*self._given, *members]
        self.order = tuple(dict.fromkeys([*(url for url in self.order if url in known), *known]))
        return next((url for url, name in members.items() if name == status.get("primary")), None)
