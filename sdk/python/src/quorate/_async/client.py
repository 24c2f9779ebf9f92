"""The client."""

import copy
import os
from collections.abc import AsyncIterator, Iterable, Mapping
from dataclasses import replace
from typing import Any

from typing_extensions import Self

from .._bridge import AsyncBridge, Bridges
from .._core.errors import redacted
from .._core.events import Cursor, Event
from .._core.health import Health
from .._core.inherited import Inherited
from .._core.request import Item, Read, Request, encode_item
from .._core.servers import CLUSTER_ID, Servers
from .._core.session import FENCES_MAX
from .._core.timer import Duration, either, millis, positive
from .._core.writes import KEYS
from .._engine.cluster import Cluster
from .._engine.hold import Claim
from .._settings import Authority, File, find_access, find_discovery
from ..types import KeysCondition, KeysOnError, KeysOperation, KeysTransaction
from .bulk import get_many, scan
from .caller import AsyncCaller
from .jobs import AsyncQueue
from .keys import AsyncCounter, AsyncLimit, AsyncRegister
from .kv import AsyncKv
from .leases import AsyncLease, AsyncLeases
from .locks import AsyncElection, AsyncLock
from .pipeline import AsyncPipeline
from .watch import AsyncWatch

_TIMEOUT = 5
_OVERVIEW = Request("GET", "/v1/cluster/overview")


def _fence(token: int | str) -> int:
    """None or an empty variable must not silently remove the fence."""
    if not isinstance(token, int | str):
        raise TypeError(f"a fencing token must be an int, not {type(token).__name__}")
    if isinstance(token, str) and not token.isdecimal():
        raise ValueError(f"a fencing token must be a number, not {redacted(token)!r}")
    return int(token)


class AsyncClient:
    """A client of one cluster. Create one for the whole program, and share it.

    A command that returns was applied exactly once. Otherwise it raises `RefusedError`, `NotAppliedError`
    or `OutcomeUnknownError`. A time is a number of seconds, or a `timedelta`.

    Under `quorate lock run`, `elect` or `jobs work`, its commands carry the fencing tokens of those locks and jobs.

    Args:
        servers: One address, several with commas, or a list. One that answers is enough. By default
            `QUORATE_SERVERS`, the login that `quorate login` saved, or the cluster of `quorate dev up`.
        token: The access token. By default from the file `QUORATE_TOKEN_FILE`, or from the login.
        token_file: A file with the token. The client reads it again if the token is refused.
        ca: The CA's certificate as a path or PEM text, or an `ssl.SSLContext`. By default the file
            `QUORATE_CA`, the login's CA, or the system's roots.
        timeout: The time for one call, with all its attempts. By default 5 s, after the first DNS lookup.
        attempt_timeout: The time after which the client leaves a server that hangs. It doubles each time.
        session_ttl: How long the cluster keeps the session of a client that it does not hear from.
        cluster: The id of the only cluster to accept. By default, `servers` of several clusters are refused.
        discover: With False, the client contacts only `servers`. By default `QUORATE_DISCOVER`, or True.
    """

    def __init__(
        self,
        servers: str | Iterable[str] | None = None,
        *,
        token: str | None = None,
        token_file: File | None = None,
        ca: Authority | None = None,
        timeout: Duration | None = None,
        attempt_timeout: Duration = 1,
        session_ttl: Duration = 60,
        cluster: str | None = None,
        discover: bool | None = None,
    ) -> None:
        if cluster is not None and not CLUSTER_ID.fullmatch(cluster := cluster.lower()):
            raise ValueError(f"cluster must be an id of 32 hexadecimal digits, not {cluster!r}")
        access = find_access(servers, token, ca, token_file)
        shared = Cluster(
            access,
            Servers(access.servers, cluster, discovers=find_discovery(discover)),
            positive("attempt_timeout", attempt_timeout),
            millis("session_ttl", session_ttl),
            Inherited(os.environ),
        )
        limit = _TIMEOUT if timeout is None else positive("timeout", timeout)
        self._caller = AsyncCaller(Bridges(AsyncBridge, shared), limit, is_timeout_default=timeout is None)
        self._is_original = True

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {','.join(self._caller.bridges.cluster.access.servers)}>"

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        # `with client.with_timeout(30):` must not close the client that others share.
        if self._is_original:
            await self.close()

    async def close(self) -> None:
        """Releases the locks, and ends the leases, the session, the watches and the calls in progress."""
        for bridge in self._caller.bridges.shut():
            await bridge.close()

    @property
    def cluster_id(self) -> str | None:
        """The id of the cluster, once it is known. Positions and fencing tokens are valid only there."""
        return self._caller.bridges.cluster.servers.cluster

    async def health(self) -> Health:
        """Returns whether the cluster is `writable`, and its `findings`. One server that answers is enough."""
        health: Health = await self._caller.get(_OVERVIEW)
        return health

    def with_timeout(self, timeout: Duration) -> Self:
        """Returns a handle on the same client whose calls have another time limit."""
        return self._with(replace(self._caller, timeout=positive("timeout", timeout), is_timeout_default=False))

    def fenced(self, token: int | str, *more: int | str) -> Self:
        """Returns a handle on the same client whose commands are applied only while these locks or jobs are held.

        The tokens, up to 16, replace those of this handle, but not the inherited ones. One may be a text.
        """
        fences = tuple(dict.fromkeys(map(_fence, (token, *more))))
        if len(fences) > FENCES_MAX:
            raise ValueError(f"there are {len(fences)} fencing tokens, but the limit is {FENCES_MAX}")
        return self._with(replace(self._caller, fences=fences))

    def _also_fenced(self, token: int) -> Self:
        return self.fenced(token, *self._caller.fences)

    def _with(self, caller: AsyncCaller) -> Self:
        handle = copy.copy(self)
        handle._caller, handle._is_original = caller, False
        return handle

    @property
    def kv(self) -> AsyncKv:
        """A handle on the keys, with `get`, `set`, `delete`, `list` and `follow`."""
        return AsyncKv(self._caller)

    def counter(self, name: str) -> AsyncCounter:
        """Returns a handle on a counter."""
        return AsyncCounter(self._caller, name)

    def register(self, name: str) -> AsyncRegister:
        """Returns a handle on a register, which holds a text."""
        return AsyncRegister(self._caller, name)

    def counters(
        self, prefix: str = "", *, after: str | None = None, read: Read = "linearizable"
    ) -> AsyncIterator[tuple[str, int]]:
        """Yields the name and value of each counter, ordered by name. It reads pages, so it is no snapshot."""
        return scan(self._caller, "counter", prefix, after, read)

    def registers(
        self, prefix: str = "", *, after: str | None = None, read: Read = "linearizable"
    ) -> AsyncIterator[tuple[str, str | bytes]]:
        """Like `counters`. A value that is not UTF-8 comes as bytes."""
        return scan(self._caller, "register", prefix, after, read)

    async def get_counters(self, names: Iterable[str]) -> list[int]:
        """Returns the values in the order of the names. Up to 128 are one snapshot."""
        return await get_many(self._caller, "counter", names)

    async def get_registers(self, names: Iterable[str]) -> list[str | bytes | None]:
        """Like `get_counters`, with up to 32 KiB in a snapshot. A value that is not UTF-8 comes as bytes."""
        return await get_many(self._caller, "register", names)

    def limit(self, name: str, *, rate: int, per: Duration = 1, burst: int | None = None) -> AsyncLimit:
        """Returns a bucket that gains `rate` tokens in `per` seconds, and holds `burst`, by default `rate`."""
        return AsyncLimit(self._caller, name, rate, per, burst)

    def lock(
        self,
        name: str,
        timeout: Duration | None = None,
        *,
        ttl: Duration | None = None,
        wait: Duration | None = None,
        blocking: bool = True,
        blocking_timeout: Duration | None = None,
        permits: int = 1,
        value: str = "",
        sleep: Duration | None = None,
        thread_local: bool = True,
    ) -> AsyncLock[Self]:
        """Returns a lock that is not held yet. A `with` statement acquires and releases it.

        Args:
            name: Up to 256 bytes.
            timeout: redis-py's name for `ttl`. It does not limit the wait.
            ttl: How long the lock outlives a holder that has died, from 1 s to 24 h; by default 10 s.
            wait: The longest time to wait, after which `with` and `acquire()` raise the refusal `locked`.
            blocking: False is the same as a `blocking_timeout` of 0.
            blocking_timeout: Like `wait`, but `acquire()` returns False, as in redis-py.
            permits: How many may hold the lock together, up to 4,096, if all state the same number.
            value: A text that others can read, such as the holder's address.
            sleep: redis-py's interval between polls. It has no effect, because the cluster wakes a waiter.
            thread_local: Also redis-py's, and without effect: any thread can release the lock.
        """
        if not blocking:
            blocking_timeout = 0
        ttl = either(ttl=ttl, timeout=timeout)
        limit = either(wait=wait, blocking_timeout=blocking_timeout)
        claim = Claim(name, millis("ttl", 10 if ttl is None else ttl), limit, permits, value)
        return AsyncLock(self._caller, claim, self._also_fenced, raises=blocking_timeout is None)

    def election(self, name: str) -> AsyncElection[Self]:
        """Returns a handle on an election."""
        return AsyncElection(self._caller, name, self._also_fenced)

    def queue(self, name: str) -> AsyncQueue:
        """Returns a handle on a job queue."""
        return AsyncQueue(self._caller, name)

    def lease(self, ttl: Duration = 10) -> AsyncLease:
        """Returns a lease that is not granted yet. A `with` statement grants and revokes it.

        It outlives a program that has died by `ttl`, from 1 s to 24 h.
        """
        return AsyncLease(self._caller, millis("ttl", ttl))

    @property
    def leases(self) -> AsyncLeases:
        """A handle on the leases of all clients."""
        return AsyncLeases(self._caller)

    def pipeline(self, *, idempotency_key: str | None = None) -> AsyncPipeline:
        """Returns a pipeline, which has this client's methods for writes, and applies up to 1,024 calls or none.

        Args:
            idempotency_key: Up to 256 printable ASCII characters, such as an order's id. For 24 hours, the same
                calls with the same key get the first results and change nothing, from any process with this
                access token. Other calls are refused with `idempotency_key_reused`.
        """
        return AsyncPipeline(self._caller, idempotency_key)

    async def atomic(self, commands: Iterable[Item], *, idempotency_key: str | None = None) -> list[Any]:
        """Like a `pipeline`, for commands of the form `{service: {command: fields}}`. Returns their replies.

        If one is refused, the error has its `index`.
        """
        return await self._caller.atomic([encode_item(command) for command in commands], idempotency_key)

    async def transaction(
        self,
        *,
        if_: Iterable[KeysCondition] = (),
        then: Iterable[KeysOperation] = (),
        else_: Iterable[KeysOperation] = (),
        on_error: KeysOnError = "abort",
    ) -> KeysTransaction:
        """Runs `then` if all conditions hold, and otherwise `else_`, as one step."""
        fields = {"if": list(if_), "then": list(then), "else": list(else_), "on_error": on_error}
        reply: KeysTransaction = await self._caller.call(KEYS, "transaction", fields)
        return reply

    async def call(self, service: str, command: str, fields: Mapping[str, object] | None = None) -> Any:
        """Runs a command of any service, and returns the JSON object of its reply."""
        return await self._caller.call(service, command, dict(fields or {}))

    async def query(
        self, service: str, query: str, params: Mapping[str, object] | None = None, *, read: Read | None = None
    ) -> Any:
        """Runs a query of any service, and returns the JSON object of its answer.

        With the parameter `wait_ms`, it is a long poll, and the timeout begins after that wait.
        """
        return await self._caller.query(service, query, {"read": read, **(params or {})})

    async def long_poll(
        self, service: str, query: str, params: Mapping[str, object] | None = None, *, wait: Duration
    ) -> Any:
        """Runs a query that has the field `wait_ms`. The timeout begins after `wait`, which is at most 60 s.

        Returns the final answer as soon as there is one, or else the current answer after `wait`.
        """
        return await self._caller.query(service, query, {**(params or {}), "wait_ms": millis("wait", wait)})

    def watch(self, service: str, *topics: str, prefix: str = "", after: int | str | None = None) -> AsyncWatch[Event]:
        """Returns the events of any service: on these topics, on those with a prefix, or on all.

        The watch begins after a revision or an event's position; by default, now.
        """
        return AsyncWatch(self._caller, Cursor(service, topics, prefix, after))
