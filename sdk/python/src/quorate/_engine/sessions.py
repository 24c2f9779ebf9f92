"""Opens the client's session, keeps it alive, and ends it."""

import time
from contextlib import suppress
from functools import partial

from .._core.errors import Error, closed
from .._core.request import Request, encode
from .._core.retry import Retries
from .._core.session import Session
from .._runtime.base import Runtime, log
from .transport import Transport

_RETRY_PAUSE = 0.25


class Sessions:
    def __init__(self, runtime: Runtime, transport: Transport, ttl_ms: int) -> None:
        self._runtime = runtime
        self._transport = transport
        self._open_request = Request("POST", "/v1/sessions", encode({"ttl_ms": ttl_ms}))
        self._session: Session | None = None
        self.is_closed = False

    def current(self) -> Session | None:
        session = self._session
        return session if session and session.is_usable and not self.is_closed else None

    async def open(self, retries: Retries, deadline: float) -> Session:
        """Replaces the session. Only a call that has interrupted another one may overlap with it."""
        if self.is_closed:
            raise closed()
        if self._session:
            self._session.is_lost = True
        # A retry may leave an unused session behind, which expires by itself.
        opened = await self._transport.call(self._open_request, deadline - time.monotonic(), retries)
        if session := self.current():
            return session
        self._session = session = Session(opened["session"], opened["ttl_ms"] / 1000)
        if self.is_closed:
            await self.end(deadline - time.monotonic())
            raise closed()
        self._runtime.spawn(partial(self._keep_alive, session), after=session.ttl / 3)
        await self._transport.know_members(deadline)
        return session

    async def _keep_alive(self, session: Session) -> float | None:
        if session.is_lost:
            return None
        started, interval = time.monotonic(), session.ttl / 3
        try:
            await self._transport.call(Request("POST", f"/v1/sessions/{session.id}/keepalive"), interval)
            session.renew()
        except Error as error:
            log.debug("session keep-alive failed: %s", error)
            if error.code in ("session_expired", "not_found"):
                session.is_lost = True
            elif error._may_pass:
                # A refused token fails at once, and its file may soon have another one.
                interval = min(interval, _RETRY_PAUSE)
        return started + interval - time.monotonic()

    async def end(self, timeout: float) -> None:
        """If this fails, the session expires by itself."""
        if self._session and not self._session.is_lost:
            with suppress(Error):
                await self._transport.call(Request("DELETE", f"/v1/sessions/{self._session.id}"), timeout)
