"""Sends the commands of all callers in the client's session, and combines those that wait.

Callers never do IO, and never hold a number. So one that is cancelled or interrupted cannot disturb
the numbering or other callers. No timer delays a command: the batches grow with the load.
"""

import asyncio
import time
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass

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
# Callers that have just got their replies often call again at once. So the next batch yields to them
# until it is as large as the last one, or this number of rounds in a row brought no more.
_EMPTY_ROUNDS = 8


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
        self._expected = 0
        self._is_closed = False

    def submit(self, command: Command, wake: Callable[[], None]) -> None:
        """Queues a command. Calls `wake` when it has its outcome, at the latest at its deadline."""
        timer = asyncio.get_running_loop().call_later(command.deadline - time.monotonic(), self._expire, command)

        def finished() -> None:
            timer.cancel()
            wake()

        command.wake = finished
        if self._is_closed:
            command.finish(closed())
            return
        self._waiting.append(command)
        if self._pump is None or self._pump.done():
            self._pump = self._tasks.spawn(self._dispatch())

    def _expire(self, command: Command) -> None:
        retries = next((flight.retries for flight in self._flights if command in flight.commands), self._ahead)
        command.finish(retries.late(command.maybe_applied or command.in_flight))
        self._trim()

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
                await self._gather()
                self._launch(session)
            else:
                self._room.clear()
                await self._room.wait()

    def _has_lane(self) -> bool:
        return len(self._flights) < _FLIGHTS and sum(not each.retries.failed for each in self._flights) < _LANES

    async def _gather(self) -> None:
        empty = 0
        while empty < _EMPTY_ROUNDS and (before := len(self._waiting)) < self._expected:
            await asyncio.sleep(0)
            empty = empty + 1 if len(self._waiting) == before else 0

    def _launch(self, session: Session) -> None:
        if session.is_lost or not (commands := session.take(self._waiting)):
            return
        flight = _Flight(session, commands, self._transport.retries())
        self._flights.append(flight)
        self._ahead = flight.retries
        self._tasks.spawn(self._send(flight, commands)).add_done_callback(lambda _: self._land(flight))

    def _land(self, flight: _Flight) -> None:
        for command in flight.commands:
            # Only if the task was cancelled is there a command without an outcome.
            if not command.done:
                command.finish(closed(maybe_applied=command.maybe_applied or command.in_flight))
        flight.session.settle(flight.commands)
        self._flights.remove(flight)
        self._expected = len(flight.commands)
        self._room.set()

    async def _send(self, flight: _Flight, batch: list[Command]) -> None:
        session, retries = flight.session, flight.retries
        while batch := session.settle(batch):
            deadline = max(command.deadline for command in batch)
            limit = min(retries.attempt_timeout, deadline - time.monotonic())
            if limit <= 0:
                for command in batch:
                    self._expire(command)
                return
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
        for command in [*self._waiting, *(each for flight in self._flights for each in flight.commands)]:
            command.finish(closed(maybe_applied=command.maybe_applied or command.in_flight))
        if self._session and not self._session.is_lost:
            # If this fails, the session expires by itself.
            with suppress(Error):
                await self._transport.call(Request("DELETE", f"/v1/sessions/{self._session.id}"), timeout)
