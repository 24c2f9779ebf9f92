"""Blocking sockets and waits, which another thread can end.

Their coroutines never suspend, so `drive` runs the engine as plain calls. Sockets and locks are looked
up at each use, so gevent and eventlet may patch them after the import.
"""

from __future__ import annotations

import os
import socket
import threading
import time
import warnings
import weakref
from collections.abc import Callable, Coroutine
from contextlib import suppress
from contextvars import ContextVar
from typing import Any, TypeVar

from .base import Endpoint, SilenceError, Stopped, WireError, is_readable, wire_error

T = TypeVar("T")

# The longest uninterrupted wait of the main thread, in seconds. A signal does not end a wait on Windows, nor
# anywhere if it arrives just before the wait.
_SIGNAL_TICK = 0.1
# The same for a greenlet's lock, which a fork or another thread cannot release.
_TICK = 1
_GREEN_POLL = 0.005
# Sockets reject a timeout of many days.
_TIMEOUT_MAX = 24 * 3600
_READ_BYTES = 1 << 16

# Ctrl-C can arrive between the call of a coroutine and its `await`. mypy finds the awaits that are missing.
warnings.filterwarnings(
    "ignore", "coroutine .* was never awaited", RuntimeWarning, r"quorate\._(engine|runtime|bridge)"
)


def drive(work: Coroutine[Any, Any, T]) -> T:
    """Runs a coroutine that awaits only the blocking runtime."""
    try:
        work.send(None)
    except StopIteration as end:
        result: T = end.value
        return result
    finally:
        # After Ctrl-C, Python would otherwise warn that it has not begun.
        work.close()
    raise AssertionError("the engine has awaited something other than its runtime")


def green_thread() -> int | None:
    """If gevent or eventlet has patched the sockets, the id of the real thread. Theirs work only on that."""
    return threading.get_native_id() if socket.socket.__module__.startswith(("gevent", "eventlet")) else None


def _handles_signals() -> bool:
    return threading.get_ident() == threading.main_thread().ident


class Scope:
    """The waits of a runtime or of a task, which end together."""

    def __init__(self) -> None:
        self.is_stopped = False
        self.interrupts: set[Callable[[], None]] = set()

    def stop(self) -> None:
        self.is_stopped = True
        for interrupt in self.interrupts.copy():
            interrupt()


# The scope of the task that this thread or greenlet runs.
task_scope: ContextVar[Scope | None] = ContextVar("quorate", default=None)


class RootScope(Scope):
    """The scope of a runtime. It also ends in a forked child, where the parent's greenlets would continue."""

    def __init__(self) -> None:
        super().__init__()
        self.pid = os.getpid()
        # Weak, because Ctrl-C can make the engine drop a socket.
        self.sockets: set[weakref.ref[BlockingSocket]] = set()

    def stop(self) -> None:
        super().stop()
        self.close_sockets()

    def close_sockets(self) -> None:
        for reference in self.sockets.copy():
            if each := reference():
                each.close()

    def block(self, interrupt: Callable[[], None], wait: Callable[..., T], *args: object) -> T:
        """Calls `wait`. If the runtime or the current task stops, calls `interrupt` and raises `Stopped`."""
        task = task_scope.get() or self
        try:
            self.interrupts.add(interrupt)
            task.interrupts.add(interrupt)
            self.check(task)
            return wait(*args)
        except WireError:
            self.check(task)
            raise
        finally:
            self.interrupts.discard(interrupt)
            task.interrupts.discard(interrupt)

    def check(self, task: Scope) -> None:
        if self.is_stopped or task.is_stopped or self.pid != os.getpid():
            raise Stopped


class BlockingWaiter:
    __slots__ = ("_home", "_is_woken", "_lock", "_root")

    def __init__(self, root: RootScope) -> None:
        self._root = root
        self._home = green_thread()
        self._is_woken = False
        self._lock = threading.Lock()
        self._lock.acquire()

    def wake(self) -> None:
        self._is_woken = True
        if self._home and self._home != green_thread() and type(self._lock).__module__.startswith("eventlet"):
            return  # Its locks do not work across threads.
        try:
            self._lock.release()
        except RuntimeError:
            return  # It was woken before.

    async def wait(self, timeout: float) -> None:
        self._root.block(self.wake, self._wait, time.monotonic() + timeout)

    def _wait(self, deadline: float) -> None:
        tick = _SIGNAL_TICK
        while not self._is_woken and (left := deadline - time.monotonic()) > 0:
            if self._home and type(self._lock).__module__ == "_thread":
                # After `patch_all(thread=False)`, a wait for the lock would stop all greenlets.
                time.sleep(min(left, _GREEN_POLL))
            elif not self._lock.acquire(timeout=min(left, tick)) and not _handles_signals():
                tick = _TICK
            self._root.check(task_scope.get() or self._root)


class BlockingSocket:
    """While an operation is in progress, `close` only shuts the socket down, and that operation closes it.

    Otherwise the operation could use a descriptor that already belongs to another file.
    """

    def __init__(self, root: RootScope) -> None:
        self._root = root
        self._socket: socket.socket | None = None
        self._home = green_thread()
        self._closing = threading.RLock()
        self._is_busy = False
        self._is_closed = False
        root.sockets.add(weakref.ref(self, root.sockets.discard))

    async def connect(self, endpoint: Endpoint, timeout: float) -> None:
        try:
            self._socket = socket.socket(endpoint[0], socket.SOCK_STREAM)
            self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        except OSError as error:
            if error.errno is None:
                raise
            raise wire_error(error) from None
        first = timeout if self._home or not _handles_signals() else min(timeout, _SIGNAL_TICK)
        try:
            self._root.block(self.close, self._do, "connect", endpoint[1], first)
        except SilenceError:
            if first == timeout:
                raise
            # The connect goes on, and a write waits for it.
            self._root.block(self.close, self._repeat, "send", b"", timeout - first)

    async def send(self, data: bytes, timeout: float) -> None:
        self._root.check(task_scope.get() or self._root)
        try:
            # Nearly every request fits into the kernel's buffer, and a timeout costs two system calls.
            sent = self._do("send", data, 0)
        except SilenceError:
            sent = 0
        if sent < len(data):
            self._root.block(self.close, self._do, "sendall", memoryview(data)[sent:], timeout)

    async def receive(self, timeout: float) -> bytes:
        data: bytes = self._root.block(self.close, self._repeat, "recv", _READ_BYTES, timeout)
        return data

    def is_quiet(self) -> bool:
        if self._home != green_thread():
            return False
        if self._home is None and self._socket:
            return (descriptor := self._socket.fileno()) >= 0 and not is_readable(descriptor)
        # eventlet removes `poll`, and that of gevent is slow.
        try:
            self._do("recv", 1, 0)
        except WireError as error:
            return isinstance(error, SilenceError)
        return False

    def _repeat(self, method: str, argument: object, timeout: float) -> Any:
        """Waits in ticks. The last try comes after the timeout, because the process may have been stalled."""
        deadline, tick = time.monotonic() + timeout, _SIGNAL_TICK
        while True:
            try:
                return self._do(method, argument, min(timeout, tick))
            except SilenceError:
                if timeout <= 0:
                    raise
            timeout = deadline - time.monotonic()
            tick = _SIGNAL_TICK if _handles_signals() else timeout

    def _do(self, method: str, argument: object, timeout: float) -> Any:
        try:
            self._is_busy = True
            if self._socket and not self._is_closed:
                if timeout != self._socket.gettimeout():
                    self._socket.settimeout(min(timeout, _TIMEOUT_MAX) if timeout > 0 else 0)
                result = getattr(self._socket, method)(argument)
                if not self._is_closed:
                    return result
        except BlockingIOError:
            raise SilenceError from None
        except OSError as error:
            if error.errno is not None:
                raise wire_error(error) from None
            if _is_from_socket(error):
                raise SilenceError from None
            raise
        finally:
            self._is_busy = False
            if self._is_closed:
                self.close()
        raise WireError("the client has left this connection")

    def close(self) -> None:
        self._is_closed = True
        if self._socket is None:
            return
        if self._root.pid != os.getpid():
            # A shutdown would also end the parent's connection.
            self._socket.close()
            return
        with self._closing, suppress(OSError):
            if self._is_busy:
                self._socket.shutdown(socket.SHUT_RDWR)
            else:
                self._socket.close()


def _is_from_socket(error: OSError) -> bool:
    """Tells a socket's timeout from the TimeoutError that a program raises in its handler of SIGALRM."""
    has_no_deeper_frame = error.__traceback__ is not None and error.__traceback__.tb_next is None
    return error.args == ("timed out",) and (has_no_deeper_frame or green_thread() is not None)
