"""Sends the commands of all callers in the client's session, and combines those that wait.

A thread sends its own command while few others do. Further commands, and all those of asyncio, wait for
a lane: a background task that sends them as a batch. So no caller carries the command of another, and
one that is interrupted disturbs nobody. No timer delays a command: the batches grow with the load.
"""

import math
import threading
import time
from collections import deque
from copy import copy
from functools import partial
from typing import Any

from .._core.errors import Error, closed
from .._core.retry import Failure, Kind, Retries
from .._core.session import Command, Session
from .._runtime.base import Runtime, Stopped, Waiter
from .._runtime.waits import NoSlotError, Slots
from .relay import Relay
from .sessions import Sessions
from .transport import Transport

# The number of threads that may send their own command at a time.
_ALONE_MAX = 4
# The number of batches in their first attempt. More would only be smaller.
_LANES = 2
# The number of batches that may be retried at a time, before the lanes stop.
_RETRIED_MAX = 16
# The time in which an attempt at the deadline may still show that it was not sent.
_GRACE = 0.1


class _Flight:
    """A batch, until all its commands are done."""

    def __init__(self, session: Session, commands: list[Command], retries: Retries) -> None:
        self.session = session
        self.commands = commands
        self.retries = retries

    def land(self) -> None:
        for command in self.commands:
            command.give_up()
        self.session.settle(self.commands)


class Commands:
    def __init__(self, runtime: Runtime, transport: Transport, sessions: Sessions) -> None:
        self._runtime = runtime
        self._transport = transport
        self._sessions = sessions
        self._alone: set[Command] = set()
        self._waiting: deque[Command] = deque()
        self._lanes = [runtime.spawn(partial(self._serve, lane), after=math.inf) for lane in range(_LANES)]
        # The attempts in progress, by lane.
        self._busy: dict[int, Retries] = {}
        # One lane at a time takes from `_waiting`.
        self._taking = Slots(runtime)
        self._relay = Relay(runtime)
        self._opening = Slots(runtime)
        # The threads that have or await its slot.
        self._openers: set[int] = set()
        self._retried: set[_Flight] = set()
        # The request behind which commands wait. Their errors quote its failures.
        self._ahead = transport.retries()

    async def run(self, command: Command) -> Any:
        """Returns the reply or raises the error, at the latest just after the command's deadline."""
        if self._sessions.is_closed:
            raise closed()
        try:
            if not (self._runtime.blocks and await self._send_alone(command)):
                await self._enqueue(command)
        except Stopped:
            pass
        finally:
            # From now on, no attempt includes it. Only then is `is_in_doubt` reliable.
            command.done = True
        if command.outcome is not None:
            return command.result()
        if self._sessions.is_closed:
            raise closed(maybe_applied=command.is_in_doubt)
        raise (command.retries or self._ahead).late(command.is_in_doubt)

    async def _send_alone(self, command: Command) -> bool:
        """Returns False if the command has to wait for a lane."""
        if (self._waiting or self._busy or len(self._alone) >= _ALONE_MAX) and not self._runtime.lacks_threads:
            return False
        flight = None
        try:
            self._alone.add(command)
            session = self._sessions.current() or await self._open(command.deadline)
            if session and session.room > 0:
                flight = _Flight(session, [command], self._transport.retries())
                session.number(command)
                if failure := await self._attempt(flight):
                    await self._retry(flight, failure)
            self._leave(command, flight)
        except BaseException:
            self._leave(command, flight)
            raise
        return flight is not None or session is None

    def _leave(self, command: Command, flight: _Flight | None) -> None:
        if flight:
            flight.land()
        self._alone.discard(command)
        self._ring()

    async def _enqueue(self, command: Command) -> None:
        waiter = self._runtime.waiter()
        command.wake = partial(self._wake_thread, command, waiter) if self._runtime.blocks else waiter.wake
        self._waiting.append(command)
        # Otherwise more callers are about to resume, and to call again.
        if not self._relay.turns:
            self._ring()
        await waiter.wait(command.deadline - time.monotonic())
        if self._runtime.blocks:
            self._relay.pass_on()
        if command.in_flight and not command.done:
            waiter = self._runtime.waiter()
            command.wake = waiter.wake
            if not command.done:
                await waiter.wait(_GRACE)

    def _wake_thread(self, command: Command, waiter: Waiter) -> None:
        # Only a reply to a first attempt, because a lane runs the relay right after that.
        if command.outcome is not None and command.retries in self._busy.copy().values():
            self._relay.turns.append(waiter)
        else:
            waiter.wake()

    def _ring(self) -> None:
        """Wakes a free lane if commands wait. A busy one looks for them when it is done."""
        if self._waiting:
            for lane, task in enumerate(self._lanes):
                if lane not in self._busy:
                    task.wake()
                    return

    async def _serve(self, lane: int) -> float:
        """Makes the first attempt of one batch."""
        if not (flight := await self._taking.run(self._take)):
            return math.inf
        failure = None
        try:
            self._busy[lane] = flight.retries
            self._ring()
            failure = await self._attempt(flight)
            # Now, so that the callers' next batch acknowledges these replies.
            flight.session.settle(flight.commands)
            await self._relay.run()
        finally:
            del self._busy[lane]
            if not failure:
                flight.land()
        if failure:
            self._retried.add(flight)
            self._runtime.spawn(partial(self._retry_aside, flight, failure))
        return 0 if self._waiting else math.inf

    async def _take(self) -> _Flight | None:
        while self._waiting:
            if self._waiting[0].done or self._waiting[0].deadline <= time.monotonic():
                self._waiting.popleft().give_up()
            elif len(self._retried) >= _RETRIED_MAX:
                break
            elif session := self._sessions.current():
                if not (commands := session.take(self._waiting)):
                    break
                self._ahead = retries = self._transport.retries()
                return _Flight(session, commands, retries)
            else:
                try:
                    await self._open(max(command.deadline for command in self._waiting.copy()))
                except Error as error:
                    while self._waiting:
                        self._waiting.popleft().finish(copy(error))
        return None

    async def _open(self, deadline: float) -> Session | None:
        """Returns None at the deadline. Raises the error if further attempts are useless."""
        if (thread := threading.get_ident()) in self._openers:
            # A signal handler or finalizer would wait for the call that it has interrupted.
            return await self._open_now(deadline)
        try:
            self._openers.add(thread)
            return await self._opening.run(self._open_now, deadline, timeout=deadline - time.monotonic())
        except NoSlotError:
            return None
        finally:
            self._openers.discard(thread)

    async def _open_now(self, deadline: float) -> Session | None:
        if (session := self._sessions.current()) or deadline <= time.monotonic():
            return session
        self._ahead = retries = self._transport.retries()
        try:
            return await self._sessions.open(retries, deadline)
        except Error:
            if retries.is_hopeless or self._sessions.is_closed:
                raise
        return None

    async def _attempt(self, flight: _Flight) -> Failure | None:
        """Returns why commands are left, if any are."""
        session = flight.session
        if not (batch := session.launch(flight.commands, flight.retries)):
            return None
        deadline = max([command.deadline for command in batch])
        return session.receive(batch, await self._transport.attempt(session.request(batch), flight.retries, deadline))

    async def _retry_aside(self, flight: _Flight, failure: Failure) -> None:
        try:
            await self._retry(flight, failure)
        finally:
            flight.land()
            self._retried.discard(flight)
        self._ring()

    async def _retry(self, flight: _Flight, failure: Failure | None) -> None:
        session, retries = flight.session, flight.retries
        while failure and (batch := session.settle(flight.commands)):
            self._ring()
            if failure.kind is Kind.FINAL and failure.code != "unauthenticated" and len(flight.commands) > 1:
                # The cause may be a single command, whose error must not become that of the others.
                for commands in (batch[: len(batch) // 2], batch[len(batch) // 2 :]):
                    half = _Flight(session, commands, retries)
                    await self._retry(half, await self._attempt(half))
                return
            if not await self._transport.pause(retries, failure, max(command.deadline for command in batch)):
                for command in batch:
                    command.finish(retries.error(command.maybe_applied))
            failure = await self._attempt(flight)
