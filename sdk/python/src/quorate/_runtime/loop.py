"""The runtime of `AsyncClient`: the caller's event loop."""

from __future__ import annotations

import asyncio
import math
import socket
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine
from typing import Any, cast

from .base import Endpoint, Runtime, SilenceError, Step, Stopped, Task, WireError, is_readable, wire_error

# Waits that end in the same tick share a timer, because one for each would cost as much as a command.
_TICK = 0.01
# A socket stops reading while it holds more, so a slow consumer of a watch costs no memory.
_BUFFER_BYTES = 1 << 18


class LoopRuntime(Runtime):
    def __init__(self, at_end: Callable[[], Awaitable[None]]) -> None:
        """`at_end` runs when the loop is about to end, and has to close this runtime."""
        self._at_end = at_end
        self._is_guarded = False
        self.loop = asyncio.get_running_loop()
        self._tasks: set[asyncio.Task[None]] = set()
        self.sockets: set[_Socket] = set()
        self._waiters: dict[float, set[_Waiter]] = {math.inf: set()}
        self._guard: AsyncGenerator[None, None] | None = None

    def waiter(self) -> _Waiter:
        return _Waiter(self)

    def socket(self) -> _Socket:
        return _Socket(self)

    def spawn(self, step: Step, *, after: float = 0, is_long: bool = False) -> Task:
        return _Task(self, step, after)

    def start(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        # Not by the loop's factory. An eager one would run the work in the middle of its caller.
        task = asyncio.Task(work, loop=self.loop, name="quorate")
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    def check(self) -> None:
        if self.is_closed:
            raise Stopped

    def woken_after(self, timeout: float) -> set[_Waiter]:
        if timeout == math.inf:
            return self._waiters[timeout]
        # Long waits have longer ticks, or a busy client would pile up timers.
        length = _TICK * (1 << int(max(timeout, 0) / 10).bit_length())
        tick = ((self.loop.time() + timeout) // length + 1) * length
        if tick not in self._waiters:
            self._waiters[tick] = set()
            self.loop.call_at(tick, _wake, self._waiters, tick)
        return self._waiters[tick]

    async def close_with_loop(self) -> None:
        """Relies on `asyncio.run`, which closes all generators after it has cancelled all tasks."""

        async def guard() -> AsyncGenerator[None, None]:
            try:
                yield
            finally:
                self._guard = None
                if not self.is_closed:
                    await self._at_end()

        if not self._is_guarded:
            self._is_guarded, self._guard = True, guard()
            await anext(self._guard)

    async def close(self) -> None:
        self.is_closed = True
        if self._guard:
            await self._guard.aclose()
        for tick in list(self._waiters):
            _wake(self._waiters, tick)
        for each in list(self.sockets):
            each.close()
        if others := self._tasks - {asyncio.current_task()}:
            await asyncio.wait(others)
        # A transport closes its socket in the loop's next round.
        await asyncio.sleep(0)


def _wake(waiters: dict[float, set[_Waiter]], tick: float) -> None:
    for waiter in waiters.pop(tick, ()):
        waiter.wake()


class _Waiter:
    __slots__ = ("_runtime", "_woken")

    def __init__(self, runtime: LoopRuntime) -> None:
        self._runtime = runtime
        self._woken: asyncio.Future[None] = runtime.loop.create_future()

    def wake(self) -> None:
        if not self._woken.done():
            self._woken.set_result(None)

    async def wait(self, timeout: float) -> None:
        self._runtime.check()
        group = self._runtime.woken_after(timeout)
        group.add(self)
        try:
            await self._woken
        finally:
            group.discard(self)
        self._runtime.check()


class _Task(Task):
    def __init__(self, runtime: LoopRuntime, step: Step, after: float) -> None:
        self._runtime = runtime
        self._step = step
        self._waiter = runtime.waiter()
        self._has_ended = False
        self._task: asyncio.Task[None] | None = None
        if after < math.inf:
            self._start(after)

    def _start(self, after: float) -> None:
        if not self._has_ended and not self._runtime.is_closed:
            self._task = self._runtime.start(self._run(after))

    async def _run(self, delay: float | None) -> None:
        try:
            while delay is not None and not self._has_ended:
                if delay > 0:
                    await self._waiter.wait(delay)
                self._waiter = self._runtime.waiter()
                delay = await self._step()
        except Stopped:
            pass
        self._has_ended = True

    def wake(self) -> None:
        # A program may cancel all tasks of its loop, and then still call.
        if self._task is None or self._task.done():
            self._start(0)
        self._waiter.wake()

    def cancel(self) -> None:
        self._has_ended = True
        if self._task:
            self._task.cancel()


class _Socket(asyncio.Protocol):
    def __init__(self, runtime: LoopRuntime) -> None:
        self._runtime = runtime
        self._transport: asyncio.Transport | None = None
        self._waiter = runtime.waiter()
        self._received = b""
        self._has_ended = False
        self._error: WireError | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        if self._has_ended:
            self._transport.abort()

    def data_received(self, data: bytes) -> None:
        self._received += data
        if self._transport and len(self._received) > _BUFFER_BYTES:
            self._transport.pause_reading()
        self._waiter.wake()

    def eof_received(self) -> None:
        self._end(None)

    def connection_lost(self, exc: Exception | None) -> None:
        self._transport = None
        self._end(WireError(str(exc)) if exc else None)

    def _end(self, error: WireError | None) -> None:
        if not self._has_ended:
            self._has_ended, self._error = True, error
        self._waiter.wake()

    async def connect(self, endpoint: Endpoint, timeout: float) -> None:
        self._runtime.check()
        await self._runtime.close_with_loop()
        self._runtime.sockets.add(self)
        opening = self._runtime.spawn(lambda: self._open(endpoint))
        try:
            await self._waiter.wait(timeout)
        finally:
            if self._transport is None:
                opening.cancel()
        if self._transport is None:
            raise self._error or SilenceError

    async def _open(self, endpoint: Endpoint) -> None:
        loop = self._runtime.loop
        try:
            plain = socket.socket(endpoint[0], socket.SOCK_STREAM, socket.IPPROTO_TCP)
            try:
                plain.setblocking(False)
                await loop.sock_connect(plain, endpoint[1])
            except BaseException:
                plain.close()
                raise
            connecting = self._waiter
            await loop.create_connection(lambda: self, sock=plain)
            connecting.wake()
        except OSError as error:
            self._end(wire_error(error))

    async def send(self, data: bytes, timeout: float) -> None:
        if self._transport and not self._transport.is_closing():
            self._transport.write(data)

    async def receive(self, timeout: float) -> bytes:
        if not self._received and not self._has_ended:
            self._waiter = self._runtime.waiter()
            await self._waiter.wait(timeout)
        data, self._received = self._received, b""
        if self._transport and len(data) > _BUFFER_BYTES:
            self._transport.resume_reading()
        if not data and (self._error or not self._has_ended):
            raise self._error or SilenceError
        return data

    def is_quiet(self) -> bool:
        if self._received or self._has_ended or not self._transport or self._transport.get_write_buffer_size():
            return False
        # The loop may not have run since the server closed the connection.
        return not is_readable(self._transport.get_extra_info("socket").fileno())

    def close(self) -> None:
        self._runtime.sockets.discard(self)
        self._end(WireError("the client has left this connection"))
        if self._transport:
            self._transport.abort()
