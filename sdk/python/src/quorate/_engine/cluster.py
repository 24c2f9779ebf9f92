"""What all engines of a client share."""

import time
from dataclasses import dataclass, field

from .._core.inherited import Inherited
from .._core.servers import Servers
from .._runtime.base import Runtime
from .._settings import Access
from .names import Name, resolve_any

# A resolver gives each dead name server 5 s, and may have several domains to search.
_FIRST_LOOKUP_MAX = 30


@dataclass
class Cluster:
    access: Access
    servers: Servers
    attempt_timeout: float
    session_ttl_ms: int
    inherited: Inherited
    has_resolved: bool = False
    _names: dict[str, Name] = field(default_factory=dict)

    def name(self, server: str) -> Name:
        host, _, port = server.partition("://")[2].rpartition(":")
        return self._names.setdefault(server, Name(host.strip("[]"), int(port)))

    async def resolve(self, runtime: Runtime) -> None:
        """Waits for the first lookup of the configured addresses."""
        await resolve_any(list(map(self.name, self.access.servers)), runtime, time.monotonic() + _FIRST_LOOKUP_MAX)
        self.has_resolved = True
