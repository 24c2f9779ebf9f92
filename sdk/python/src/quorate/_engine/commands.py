"""Sends the commands of all callers in the client's session, and combines those that wait.

Callers never do IO, and never hold a number. So one that is cancelled or interrupted cannot disturb
the numbering or other callers. No timer delays a command: the batches grow with the load.
"""

import asyncio
import math
import time
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from itertools import chain

from .._core.errors import Error, closed
from .._core.request import Request, encode
from .._core.retry import Kind, Retries
from .._core.session import Command, Session
from .tasks import Tasks, log
from .transport import Transport

# The number of batches in their first attempt. More would be smaller, and httpx takes as long for a
# request as the client for dozens of commands.
_LANES = 2
# The number of batches in all, with those that are being retried.
_FLIGHTS = 16
# The shortest time between two searches for commands whose time is over.
_EXPIRY_STEP = 0.01
# The time in which an attempt at the deadline may still show that it was not sent.
_GRACE = 0.1


def _expiry(command: Command) -> float:
    return command.deadline + _GRACE if command.in_flight else command.deadline


@dataclass(eq=False)
class _Flight:
    """A batch, until all its commands are done."""

    session: Session
    commands: list[Command]
    retries: Retries


class Commands:
    def __init__(self, transport: Transport, tasks: Tasks, session_ttl_ms: int) -> None:
        self._transport = transport
        self._tasks = tasks
        self._open_request = Request("POST", "/v1/sessions", encode({"ttl_ms": session_ttl_ms}))
        self._session: Session | None = None
        # Each command has a caller who waits for it, at most until its deadline.
        self._waiting: deque[Command] = deque()
        self._flights: list[_Flight] = []
        # The request behind which commands wait. Their errors quote its failures.
        self._ahead = transport.retries()
        self._pump: asyncio.Task[None] | None = None
        self._room = asyncio.Event()
        self._alarm: asyncio.TimerHandle | None = None
        self._alarm_at = math.inf
        self._is_closed = False

    def submit(self, command: Command, wake: Callable[[], None]) -> None:
        """Queues a command. Calls `wake` when it has its outcome, at the latest just after its deadline."""
        command.wake = wake
        if self._is_closed:
            command.finish(closed())
            return
        self._waiting.append(command)
        if command.deadline < self._alarm_at:
            self._set_alarm(command.deadline)
        if self._pump is None or self._pump.done():
            self._pump = self._tasks.spawn(self._dispatch())

    def _set_alarm(self, at: float) -> None:
        """One timer serves all commands, because one for each would take a large part of their time."""
        if self._alarm:
            self._alarm.cancel()
        self._alarm_at = at
        self._alarm = asyncio.get_running_loop().call_later(max(at - time.monotonic(), _EXPIRY_STEP), self._expire)

    def _expire(self) -> None:
        now, self._alarm_at = time.monotonic(), math.inf
        for commands, retries in [
            (self._waiting, self._ahead),
            *((each.commands, each.retries) for each in self._flights),
        ]:
            for command in commands:
                if not command.done and _expiry(command) <= now:
                    command.finish(retries.late(command.is_in_doubt))
        self._waiting = deque(command for command in self._waiting if not command.done)
        if deadlines := [_expiry(command) for command in self._unfinished()]:
            self._set_alarm(min(deadlines))

    def _unfinished(self) -> list[Command]:
        return [each for each in chain(self._waiting, *(flight.commands for flight in self._flights)) if not each.done]

    def _trim(self) -> bool:
        """Drops the first commands if their callers are gone. Returns whether others wait."""
        while self._waiting and self._waiting[0].done:
            self._waiting.popleft()
        return bool(self._waiting)

    async def _dispatch(self) -> None:
        while self._trim():
            session = self._session
            if session is None or not session.is_usable:
                await self._open()
            elif session.room and self._has_lane():
                self._launch(session)
            else:
                self._room.clear()
                await self._room.wait()

    def _has_lane(self) -> bool:
        return len(self._flights) < _FLIGHTS and sum(not each.retries.failed for each in self._flights) < _LANES

    def _launch(self, session: Session) -> None:
        if not (commands := session.take(self._waiting)):
            return
        flight = _Flight(session, commands, self._transport.retries())
        self._flights.append(flight)
        self._ahead = flight.retries
        self._tasks.spawn(self._send(flight, commands)).add_done_callback(lambda _: self._land(flight))

    def _land(self, flight: _Flight) -> None:
        for command in flight.commands:
            # Only if the task was cancelled is there a command without an outcome.
            if not command.done:
                command.finish(closed(maybe_applied=command.is_in_doubt))
        flight.session.settle(flight.commands)
        self._flights.remove(flight)
        self._room.set()

    async def _send(self, flight: _Flight, batch: list[Command]) -> None:
        session, retries = flight.session, flight.retries
        while batch := session.settle(batch):
            now, deadlines = time.monotonic(), [command.deadline for command in batch]
            if min(deadlines) <= now:
                self._expire()
                continue
            deadline = max(deadlines)
            limit = min(retries.attempt_timeout, deadline - now)
            answer = await self._transport.http.attempt(session.request(batch), retries.server, limit)
            failure = session.receive(batch, answer)
            if failure is None:
                self._transport.answered(retries)
                # Now, so that the callers' next batch acknowledges these replies.
                session.settle(batch)
                return
            if failure.kind is Kind.FINAL and failure.code != "unauthenticated" and len(batch) > 1:
                # The cause may be a single command, whose error must not become that of the others.
                await self._send(flight, batch[: len(batch) // 2])
                await self._send(flight, batch[len(batch) // 2 :])
                return
            self._room.set()
            if not await self._transport.pause(retries, failure, deadline):
                for command in batch:
                    command.finish(retries.error(command.maybe_applied))

    async def _open(self) -> None:
        if self._session:
            self._session.is_lost = True
        self._ahead = retries = self._transport.retries()
        timeout = max(command.deadline for command in self._waiting) - time.monotonic()
        try:
            # A retry may leave an unused session behind, which expires by itself.
            opened = await self._transport.call(self._open_request, timeout, retries)
        except Error:
            for command in list(self._waiting):
                if retries.is_hopeless or command.deadline <= time.monotonic():
                    command.finish(retries.error(maybe_applied=False))
            return
        self._session = Session(opened["session"], opened["ttl_ms"] / 1000)
        self._tasks.spawn(self._keep_alive(self._session))
        await self._transport.know_members()

    async def _keep_alive(self, session: Session) -> None:
        request = Request("POST", f"/v1/sessions/{session.id}/keepalive")
        interval = session.ttl / 3
        due = time.monotonic() + interval
        while True:
            await asyncio.sleep(due - time.monotonic())
            if session.is_lost:
                return
            due = time.monotonic() + interval
            try:
                await self._transport.call(request, interval)
                session.renew()
            except Error as error:
                log.debug("session keep-alive failed: %s", error)
                session.is_lost |= error.code in ("session_expired", "not_found")

    async def close(self, timeout: float) -> None:
        """Fails the commands that have no outcome yet, and ends the session."""
        self._is_closed = True
        for command in self._unfinished():
            command.finish(closed(maybe_applied=command.is_in_doubt))
        if self._session and not self._session.is_lost:
            # If this fails, the session expires by itself.
            with suppress(Error):
                await self._transport.call(Request("DELETE", f"/v1/sessions/{self._session.id}"), timeout)
