"""What the engine needs from a runtime."""

import logging
import os
import select
import sys
from abc import ABC, abstractmethod
from collections.abc import Callable, Coroutine
from typing import Any, Protocol

log = logging.getLogger("quorate")

# One run of a task. It returns the seconds until the next run, which may be infinite, or None to end.
Step = Callable[[], Coroutine[Any, Any, float | None]]
# An address family, and an address as `socket.connect` takes it.
Endpoint = tuple[int, tuple[Any, ...]]


class Stopped(BaseException):
    """Ends a wait whose runtime was closed, or whose task was cancelled."""


class WireError(Exception):
    """A connection has failed. Unlike an OSError, this cannot come from the program's signal handler."""


class SilenceError(WireError):
    """The peer did nothing within the time limit."""


def wire_error(error: OSError) -> WireError:
    return WireError("connection refused" if isinstance(error, ConnectionRefusedError) else str(error))


def open_files_max() -> int:
    limit = os.sysconf("SC_OPEN_MAX") if hasattr(os, "sysconf") else -1
    return limit if limit > 0 else sys.maxsize


def is_readable(descriptor: int) -> bool:
    if not hasattr(select, "poll"):
        return bool(select.select([descriptor], [], [], 0)[0])
    # `select` fails for descriptors from 1,024.
    poll = select.poll()
    poll.register(descriptor, select.POLLIN)
    return bool(poll.poll(0))


class Waiter(Protocol):
    """Serves one wait."""

    def wake(self) -> None:
        """Ends the wait, even if it has not begun yet."""

    async def wait(self, timeout: float) -> None: ...


class Socket(Protocol):
    """A TCP connection. Its methods raise `WireError`."""

    async def connect(self, endpoint: Endpoint, timeout: float) -> None: ...

    async def send(self, data: bytes, timeout: float) -> None: ...

    async def receive(self, timeout: float) -> bytes:
        """Returns the bytes that have arrived, even after the timeout. They are empty at the end."""

    def is_quiet(self) -> bool:
        """Whether the connection is open, and nothing has arrived."""

    def close(self) -> None:
        """Also fails an operation in progress."""


class Task(ABC):
    """Runs a step again and again in the background, and never twice at a time."""

    @abstractmethod
    def wake(self) -> None:
        """Runs the step now, or again if it is running."""

    def demand(self) -> None:
        """Like `wake`, but the caller runs the step if the runtime lacks threads."""
        self.wake()

    @abstractmethod
    def cancel(self) -> None:
        """Ends the task. A step in progress ends at its next wait."""


class Runtime(ABC):
    # Whether each caller has a thread or greenlet, which its waits block.
    blocks = False
    # Whether the last start of a thread has failed, as it does in Python 3.12 while the program exits.
    lacks_threads = False
    # False if not even one thread could start.
    runs_tasks = True
    is_closed = False

    @abstractmethod
    def waiter(self) -> Waiter: ...

    @abstractmethod
    def socket(self) -> Socket: ...

    @abstractmethod
    def spawn(self, step: Step, *, after: float = 0, is_long: bool = False) -> Task:
        """Starts a task. A step `is_long` if it waits for events, so that it can never share a thread."""

    @abstractmethod
    async def close(self) -> None:
        """Ends all tasks, waits and sockets."""

    async def sleep(self, seconds: float) -> None:
        await self.waiter().wait(seconds)
