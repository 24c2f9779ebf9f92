"""Stops workers on a signal, without taking that signal from each other or from the program."""

import asyncio
import math
import os
import signal
import time
from collections.abc import Callable
from types import FrameType
from weakref import WeakMethod

# A method that stops a worker. It returns False if that worker has already ended.
Stop = Callable[[], bool]
# A signal to a process group arrives twice if a parent such as `uv run` forwards it. So a repeat within this
# many seconds is the same signal.
_ECHO = 1


def stop_on(number: int, stop: Stop) -> None:
    """Calls `stop` at the next signal with this number."""
    handler = signal.getsignal(number)
    if not isinstance(handler, _Handler):
        handler = _Handler(number)
    handler.stops = [*(each for each in handler.stops if each()), WeakMethod(stop)]
    signal.signal(number, handler)


class _Handler:
    """Serves one signal for all workers. Further signals, and forked children, get the earlier handler."""

    def __init__(self, number: int) -> None:
        self.stops: list[WeakMethod[Stop]] = []
        self._number = number
        self._stopped_at = -math.inf
        self._earlier = signal.getsignal(number) or signal.SIG_DFL
        if hasattr(os, "register_at_fork"):
            os.register_at_fork(after_in_child=self._retire)

    def __call__(self, number: int, frame: FrameType | None) -> None:
        if sum(stop() for each in self.stops if (stop := each())):
            self._stopped_at = time.monotonic()
        # Only now, because the repeat can interrupt this call.
        self.stops = []
        if time.monotonic() < self._stopped_at + _ECHO and _interrupts(self._earlier):
            return
        was_current = self._retire()
        if callable(self._earlier):
            self._earlier(number, frame)
        elif was_current:
            signal.raise_signal(number)

    def _retire(self) -> bool:
        """Returns False if the program has set another handler since."""
        self.stops = []
        is_current = signal.getsignal(self._number) is self
        if is_current:
            signal.signal(self._number, self._earlier)
        return is_current


def _interrupts(handler: object) -> bool:
    """Whether this is the default of the system, of Python or of `asyncio.run`, which would end the jobs."""
    module = getattr(getattr(handler, "func", None), "__module__", None)
    return handler in (signal.SIG_DFL, signal.default_int_handler) or module == asyncio.runners.__name__
