"""One HTTP/1.1 connection. httptools parses the responses, and `ssl` encrypts in memory."""

import ssl
import time

import httptools

from .._runtime.base import Endpoint, SilenceError, Socket, WireError
from .._runtime.forks import between_forks

_HEAD_BYTES = 1 << 20
_BODY_BYTES = 64 << 20
# A body without a deadline has failed if no byte arrives for this long.
_BODY_SILENCE = 3
_RECORD_BYTES = 1 << 14


class Response:
    """A response, as far as it has arrived. The parser calls the members whose names begin with `on_`."""

    def __init__(self) -> None:
        # 0 until the head is complete.
        self.status = 0
        self.body = bytearray()
        self.is_complete = False
        self.keeps_alive = False
        self._headers: dict[bytes, bytes] = {}
        self.on_header = self._headers.setdefault
        self.on_body = self.body.extend
        self._parser = httptools.HttpResponseParser(self)

    def reset(self) -> None:
        self.status, self.is_complete = 0, False
        self._headers.clear()
        self.body.clear()

    def on_headers_complete(self) -> None:
        if (status := self._parser.get_status_code()) >= 200:
            self.status, self.keeps_alive = status, self._parser.should_keep_alive() and not self.is_complete

    def on_message_complete(self) -> None:
        self.is_complete = self.status != 0

    def header(self, name: bytes) -> str:
        """Takes the name in lower case. Returns an empty text if the header is missing."""
        value = self._headers.get(name)
        if value is None:
            value = next((value for key, value in self._headers.items() if key.lower() == name), b"")
        return value.decode("latin-1").strip()

    def feed(self, data: bytes) -> None:
        try:
            self._parser.feed_data(data)
        except httptools.HttpParserCallbackError as error:
            # The callbacks cannot fail, so a signal handler has raised this.
            raise error.__context__ or error from None
        except (httptools.HttpParserError, httptools.HttpParserUpgrade) as error:
            raise WireError(f"its answer is not HTTP: {error}") from None

    def feed_end(self) -> None:
        if not self.status or self.header(b"content-length") or self.header(b"transfer-encoding"):
            raise WireError("the connection was closed before the answer was complete")
        self.is_complete, self.keeps_alive = True, False


class Connection:
    """Carries one request at a time. After a failure or an interruption, it can only be closed."""

    def __init__(self, socket: Socket, endpoint: Endpoint) -> None:
        self.socket = socket
        self.endpoint = endpoint
        self.response = Response()
        self.idle_since = 0.0
        self._tls: ssl.SSLObject | None = None

    async def secure(self, context: ssl.SSLContext, host: str, deadline: float) -> None:
        """Makes the TLS handshake. `wrap_socket` would block gevent if the context is older than its patch."""
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        name = host.removesuffix(".")
        self._tls = between_forks(context.wrap_bio, self._incoming, self._outgoing, server_hostname=name)
        while True:
            try:
                # Its last message goes out with the first request.
                return between_forks(self._tls.do_handshake)
            except ssl.SSLWantReadError:
                pass
            await self.socket.send(self._outgoing.read(), deadline - time.monotonic())
            if not (data := await self.socket.receive(deadline - time.monotonic())):
                raise WireError("the connection was closed during the TLS handshake")
            self._incoming.write(data)

    async def send(self, message: bytes, deadline: float) -> None:
        if self._tls:
            between_forks(self._tls.write, message)
            message = self._outgoing.read()
        try:
            await self.socket.send(message, deadline - time.monotonic())
        except SilenceError:
            raise
        except WireError:
            pass  # A proxy may have refused a large body, and closed. Its answer can still be read.

    async def head(self, deadline: float) -> Response:
        """Waits for the head of the response. After a `SilenceError`, the wait can be repeated."""
        size = 0
        while not self.response.status:
            if size > _HEAD_BYTES:
                raise WireError("the head of its answer is larger than 1 MiB")
            size += await self.receive(deadline - time.monotonic())
        return self.response

    async def finish(self, deadline: float | None) -> None:
        """Waits for the rest of the response, or until it is too large. Without a deadline, while bytes arrive."""
        size = 0
        while not self.response.is_complete and size <= _BODY_BYTES:
            size += await self.receive(_BODY_SILENCE if deadline is None else deadline - time.monotonic())

    async def receive(self, timeout: float) -> int:
        """Adds the next bytes to `response`, and returns their number."""
        data = await self.socket.receive(timeout)
        if not data:
            self.response.feed_end()
        elif self._tls:
            self._decrypt(self._tls, data)
        else:
            self.response.feed(data)
        return len(data)

    def _decrypt(self, tls: ssl.SSLObject, data: bytes) -> None:
        self._incoming.write(data)
        try:
            while text := between_forks(tls.read, _RECORD_BYTES):
                self.response.feed(text)
        except ssl.SSLWantReadError:
            return
        except ssl.SSLError as error:
            raise WireError(str(error)) from None
        self.response.keeps_alive = False
        if not self.response.is_complete:
            self.response.feed_end()
