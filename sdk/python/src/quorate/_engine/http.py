"""One attempt of a request: sends it with httpx, and turns whatever goes wrong into a `Failure`."""

import importlib
import json
import ssl
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace
from functools import lru_cache
from typing import Any

import anyio
import httpx

from .._core.credential import Credential
from .._core.request import Request
from .._core.retry import Failure, Kind, foreign, judge
from .._core.servers import Servers, is_tls, keeps_secret
from .._settings import Access
from .tasks import Tasks

_BODY_BYTES = 64 << 20
# Servers keep an idle connection longer, so no request uses one that is being closed.
_LIMITS = httpx.Limits(max_connections=None, max_keepalive_connections=32, keepalive_expiry=30)
# A server sends something on each stream every 5 seconds.
_SILENCE_MAX = 20

_parse_url = lru_cache(maxsize=32)(httpx.URL)

# httpx imports these on first use, which would be on the engine's thread. If the program forked at that
# moment, the child would inherit a half-imported module and its lock.
for _module in (
    "anyio._backends._asyncio",
    "concurrent.futures.thread",
    "encodings.idna",
    "h11",
    "httpcore",
    "sniffio",
):
    with suppress(ImportError):
        importlib.import_module(_module)


class Http:
    """The connections to all servers.

    It uses transports, and not `httpx.AsyncClient`, so there are no redirects, cookies, or proxies from
    the environment.
    """

    def __init__(self, access: Access, servers: Servers, tasks: Tasks, attempt_timeout: float) -> None:
        self._access = access
        self._credential = Credential(access.token, access.reread)
        self._servers = servers
        self._tasks = tasks
        self._is_used = False
        # It is separate, so that a long poll does not wait long for a connection.
        self._connect_timeout = attempt_timeout
        tls = access.tls or ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self._pool = httpx.AsyncHTTPTransport(verify=tls, limits=_LIMITS)
        # A pool looks at all its connections for each request, so those that wait have their own.
        self._waiting_pool = httpx.AsyncHTTPTransport(verify=tls, limits=_LIMITS)

    async def attempt(self, request: Request, server: str, limit: float) -> Any:
        """Returns the JSON of the reply, the open response of a stream, or a `Failure`."""
        # The members behind a TLS proxy may advertise addresses without TLS.
        if self._access.tls and not is_tls(server):
            return Failure(Kind.STRANGER, "this address does not use TLS")
        if not self._is_used:
            self._is_used = True
            self._tasks.spawn(self._close_at_end())
        trace = _Trace()
        try:
            with anyio.move_on_after(limit):
                return await self._authenticated(request, server, trace)
        except (httpx.ConnectError, httpx.ConnectTimeout) as error:
            return _unconnected(error)
        # httpx lets the errors of an established TLS connection through.
        except (httpx.TransportError, OSError) as error:
            return Failure(Kind.BROKEN, str(error) or "the connection broke", maybe_applied=True)
        except httpx.InvalidURL as error:
            return Failure(Kind.FINAL, f"bad_request: {error}", problem={"code": "bad_request"})
        if not trace.is_sent:
            return Failure(Kind.BROKEN, "no connection in time")
        return Failure(Kind.SLOW, "no answer in time", maybe_applied=True)

    async def _authenticated(self, request: Request, server: str, trace: "_Trace") -> Any:
        """Repeats the exchange once if the token is refused, and its file has another one."""
        for _ in range(2):
            sent = self._credential.token
            answer = await self._exchange(request, server, trace)
            if not isinstance(answer, Failure):
                self._credential.accepted()
            elif answer.code == "unauthenticated":
                answer = replace(answer, awaits_token=not self._credential.refused(sent))
                if self._credential.token != sent:
                    continue
            break
        return answer

    async def _exchange(self, request: Request, server: str, trace: "_Trace") -> Any:
        headers, cluster = dict(request.headers), self._servers.cluster
        if cluster:
            headers["Quorate-Cluster"] = cluster
        if self._credential.token and keeps_secret(server):
            headers["Authorization"] = f"Bearer {self._credential.token}"
        if request.body:
            headers["Content-Type"] = "application/json"
        timeouts = {"connect": self._connect_timeout, "read": _SILENCE_MAX if request.is_stream else None}
        url = server + request.target + (f"&wait_ms={round(request.wait * 1000)}" if request.wait else "")
        pool = self._waiting_pool if request.wait or request.is_stream else self._pool
        extensions = {"timeout": timeouts, "trace": trace.note}
        response = await trace.send(
            pool,
            httpx.Request(
                request.method, _parse_url(url), headers=headers, content=request.body, extensions=extensions
            ),
        )
        theirs = response.headers.get("Quorate-Cluster", "")
        is_ours = self._servers.is_ours(theirs, success=response.is_success)
        if is_ours and request.is_stream and response.is_success and _has_events(response):
            return response
        body = await _read(response)
        if not is_ours:
            return foreign(self._servers.cluster, theirs, maybe_applied=cluster is None)
        if not response.is_success:
            return judge(response.status_code, body)
        if not theirs or request.is_stream or not isinstance(body, dict | list):
            return Failure(Kind.STRANGER, "its answer is not that of a Quorate server", maybe_applied=True)
        return body

    async def _close_at_end(self) -> None:
        """Closes the connections when it is cancelled, which `asyncio.run` also does at its end."""
        async with self._pool, self._waiting_pool:
            await anyio.sleep_forever()


class _Trace:
    """Follows an attempt through httpx, by its extension `trace`."""

    def __init__(self) -> None:
        self.is_sent = False
        self._opened: list[Any] = []

    async def note(self, event: str, info: dict[str, Any]) -> None:
        if event == "connection.connect_tcp.complete":
            self._opened.append(info["return_value"])
        elif event == "http11.send_request_headers.started":
            self.is_sent = True

    async def send(self, pool: httpx.AsyncHTTPTransport, request: httpx.Request) -> httpx.Response:
        try:
            return await pool.handle_async_request(request)
        except BaseException:
            # httpx leaks a connection that is cancelled while it is set up.
            with anyio.CancelScope(shield=True):
                for stream in self._opened:
                    await stream.aclose()
            raise


def _has_events(response: httpx.Response) -> bool:
    return str(response.headers.get("Content-Type")).startswith("text/event-stream")


async def _read(response: httpx.Response) -> Any:
    """Returns the JSON of a response, or None if it has something else."""
    body = bytearray()
    try:
        async for chunk in response.aiter_raw():
            body += chunk
            if len(body) > _BODY_BYTES:
                return None
    finally:
        await response.aclose()
    try:
        return json.loads(body or "{}")
    except ValueError:
        return None


def _unconnected(error: httpx.TransportError) -> Failure:
    if isinstance(error, httpx.ConnectTimeout):
        return Failure(Kind.BROKEN, "no connection in time")
    for cause in _causes(error):
        if isinstance(cause, ssl.SSLCertVerificationError):
            advice = "pass the cluster's ca.pem as ca, or run `quorate login`"
            return Failure(Kind.STRANGER, f"its certificate is not trusted ({cause.verify_message}); {advice}")
        if isinstance(cause, ssl.SSLError) and getattr(cause, "reason", None) == "WRONG_VERSION_NUMBER":
            return Failure(Kind.STRANGER, "the server does not use TLS; use http://")
        if isinstance(cause, ConnectionRefusedError):
            return Failure(Kind.BROKEN, "connection refused")
    return Failure(Kind.BROKEN, str(error) or "the connection failed")


def _causes(error: BaseException | None) -> Iterator[BaseException]:
    while error is not None:
        yield error
        error = error.__cause__ or error.__context__
