"""One attempt of a request. Whatever goes wrong becomes a `Failure`.

There are no redirects, cookies, or proxies from the environment.
"""

import json
import ssl
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from functools import lru_cache
from typing import Any

from .._core.credential import Credential
from .._core.request import BINARY, Request
from .._core.retry import Failure, Kind, foreign, judge
from .._core.servers import CLUSTER_ID, is_tls, keeps_secret
from .._runtime.base import Runtime, SilenceError, WireError
from .cluster import Cluster
from .connection import Connection, Response
from .pool import Pool

_TARGET_BYTES = 65_000
# An attempt is slow after this part of the first attempt's limit. An election takes longer.
_PATIENCE = 0.25

# Gets the address of a slow attempt, which `Pool.move_attempts` can end from then on.
OnSlow = Callable[[str], None] | None
# The attempts of a request that stay open after their time limit, each with its address.
OpenAttempts = list[tuple[str, Connection]]


class Http:
    """The connections to all servers, and the credentials for them."""

    def __init__(self, runtime: Runtime, cluster: Cluster) -> None:
        self._runtime = runtime
        self._cluster = cluster
        self._servers = cluster.servers
        self._tls = cluster.access.tls
        self._credential = Credential(cluster.access.token, cluster.access.reread)
        self._pools: dict[str, Pool] = {}

    def pool(self, server: str) -> Pool:
        if pool := self._pools.get(server):
            return pool
        name = self._cluster.name(server)
        return self._pools.setdefault(server, Pool(self._runtime, name, self._cluster.attempt_timeout))

    def trim(self) -> None:
        """Closes the connections that have been idle for long."""
        for pool in self._pools.copy().values():
            pool.trim()

    async def attempt(
        self,
        request: Request,
        server: str,
        limit: float,
        deadline: float,
        on_slow: OnSlow = None,
        overdue: OpenAttempts | None = None,
    ) -> Any:
        """Returns the JSON of the reply, the `Connection` of a stream, or a `Failure`.

        The `limit` begins once there is a connection. A refused token is replaced once, from its file.
        An attempt without an answer joins `overdue`, if that is given. The caller then closes its connection.
        """
        # The members behind a TLS proxy may advertise addresses without TLS.
        if is_tls(server) != bool(self._tls):
            return Failure(Kind.STRANGER, "this address does not use TLS" if self._tls else "this address needs TLS")
        if len(request.target) > _TARGET_BYTES:
            return judge(400, {"code": "bad_request", "detail": f"the URL is longer than {_TARGET_BYTES} bytes"})
        pool = self.pool(server)
        for _ in range(2):
            connection = pool.take() or await self._connect(pool, deadline)
            if isinstance(connection, Failure):
                return connection
            sent = self._credential.token
            until = min(time.monotonic() + limit, deadline)
            answer = await self._exchange(connection, request, server, until, on_slow, overdue)
            if not isinstance(answer, Failure):
                self._credential.accepted()
            elif answer.code == "unauthenticated":
                answer = replace(answer, awaits_token=not self._credential.refused(sent))
                if self._credential.token != sent:
                    continue
            break
        return answer

    async def cluster_at(self, server: str, deadline: float) -> str | None:
        """Returns the id of the cluster that serves at an address. It sends no token, and binds no client."""
        pool = self.pool(server)
        connection = pool.take() or await self._connect(pool, deadline)
        if isinstance(connection, Failure):
            return None
        try:
            await connection.send(f"GET /healthz HTTP/1.1\r\nHost: {_authority(server)}\r\n\r\n".encode(), deadline)
            response = await connection.head(deadline)
            await connection.finish(deadline)
        except BaseException as error:
            connection.socket.close()
            if isinstance(error, WireError | ssl.SSLError):
                return None
            raise
        # An error may come from a peer port.
        cluster = response.header(b"quorate-cluster") if response.status < 300 else ""
        pool.give_back(connection)
        return cluster if CLUSTER_ID.fullmatch(cluster) else None

    async def late_reply(self, overdue: OpenAttempts) -> Any:
        """Returns the JSON of a reply that has arrived after its time limit, or None. It does not wait."""
        for server, connection in overdue:
            with suppress(WireError, ssl.SSLError):
                response = await connection.head(time.monotonic())
                await connection.finish(time.monotonic())
                theirs, body = response.header(b"quorate-cluster"), _json(response)
                is_reply = response.status < 300 and theirs and isinstance(body, (dict, list))
                if is_reply and self._servers.answered(server, theirs, success=True):
                    return body
        return None

    async def _connect(self, pool: Pool, deadline: float) -> Connection | Failure:
        while True:
            tls = self._tls
            try:
                return await pool.open(tls, deadline)
            except SilenceError:
                return Failure(Kind.SLOW, "no connection in time")
            except ssl.SSLCertVerificationError as error:
                if reread := self._cluster.access.reread_ca:
                    # While the file is being replaced, it may be empty or missing.
                    with suppress(ValueError):
                        self._tls = reread()
                if self._tls is tls:
                    cause = getattr(error, "verify_message", error)
                    advice = "pass the cluster's ca.pem as ca, or run `quorate login`"
                    return Failure(
                        Kind.STRANGER, f"its certificate is not trusted ({cause}); {advice}", is_untrusted=True
                    )
            except (WireError, ssl.SSLError) as error:
                # The reason depends on the version of OpenSSL.
                if getattr(error, "reason", None) in ("WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE"):
                    return Failure(Kind.STRANGER, "the server does not use TLS; use http://")
                return Failure(Kind.BROKEN, str(error))

    async def _exchange(
        self,
        connection: Connection,
        request: Request,
        server: str,
        deadline: float,
        on_slow: OnSlow,
        overdue: OpenAttempts | None,
    ) -> Any:
        pool, cluster = self._pools[server], self._servers.cluster
        try:
            if request.wait or server in self._servers.silent:
                pool.movable.add(connection.socket)
            await connection.send(self._message(request, server, cluster), deadline)
            if on_slow and (slow_at := time.monotonic() + self._cluster.attempt_timeout * _PATIENCE) < deadline:
                try:
                    await connection.head(slow_at)
                except SilenceError:
                    pool.movable.add(connection.socket)
                    on_slow(server)
            response = await connection.head(deadline)
            theirs, is_success = response.header(b"quorate-cluster"), response.status < 300
            is_ours = self._servers.answered(server, theirs, success=is_success)
            if request.is_stream and is_ours and is_success and _has_events(response):
                return connection
            if not response.is_complete:
                await connection.finish(None if request.may_arrive_slowly else deadline)
            status = response.status
            is_binary = request.accepts_binary and is_success and response.header(b"content-type") == BINARY
            body = {"value": bytes(response.body)} if is_binary and response.is_complete else _json(response)
        except BaseException as error:
            if overdue is not None and isinstance(error, SilenceError):
                overdue.append((server, connection))
            else:
                connection.socket.close()
            if isinstance(error, SilenceError):
                pool.avoid(connection)
                return Failure(Kind.SLOW, "no answer in time", maybe_applied=True)
            if isinstance(error, WireError | ssl.SSLError):
                return Failure(Kind.BROKEN, str(error), maybe_applied=True)
            raise
        finally:
            pool.movable.discard(connection.socket)
        pool.give_back(connection)
        if not is_ours:
            pool.avoid(connection)
            return foreign(self._servers.cluster, theirs, maybe_applied=cluster is None)
        if not is_success:
            return judge(status, body)
        if not theirs or request.is_stream or not isinstance(body, (dict, list)):
            return Failure(Kind.STRANGER, "its answer is not that of a Quorate server", maybe_applied=True)
        return body

    def _message(self, request: Request, server: str, cluster: str | None) -> bytes:
        head = f"{request.method} {request.target} HTTP/1.1\r\nHost: {_authority(server)}\r\n"
        if cluster:
            head += f"Quorate-Cluster: {cluster}\r\n"
        if self._credential.token and keeps_secret(server):
            head += f"Authorization: Bearer {self._credential.token}\r\n"
        for name, value in request.headers.items():
            head += f"{name}: {value}\r\n"
        if request.is_stream:
            head += "Prefer: keep-alive=1\r\n"
        if request.accepts_binary:
            head += f"Accept: application/json, {BINARY}\r\n"
        if request.body:
            head += f"Content-Type: application/json\r\nContent-Length: {len(request.body)}\r\n"
        elif request.method == "POST":
            head += "Content-Length: 0\r\n"
        return b"%b\r\n%b" % (head.encode(), request.body or b"")


@lru_cache(maxsize=128)
def _authority(server: str) -> str:
    return server.partition("://")[2].removesuffix(":443" if is_tls(server) else ":80")


def _has_events(response: Response) -> bool:
    return response.header(b"content-type").startswith("text/event-stream")


def _json(response: Response) -> Any:
    """Returns None if the response has something else, or is too large."""
    try:
        return json.loads(response.body.decode() or "{}") if response.is_complete else None
    except (ValueError, RecursionError):
        return None
