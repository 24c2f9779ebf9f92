"""Times: the holder's own timer for a lease, and the conversion of the caller's seconds."""

import math
import sys
import time

# The timer is shorter than the TTL by a hundredth, in case the primary's clock runs faster.
_DRIFT = 0.01


def clock() -> float:
    """A monotonic time in seconds that also counts while the machine is suspended."""
    if sys.platform == "linux":
        return time.clock_gettime(time.CLOCK_BOOTTIME)
    elif sys.platform == "darwin":
        return time.clock_gettime(time.CLOCK_MONOTONIC)
    else:
        return time.monotonic()


def millis(name: str, seconds: float) -> int:
    """Converts the argument `name` to the unit of the HTTP API."""
    if not isinstance(seconds, int | float):
        raise TypeError(f"{name} must be a number of seconds, not {type(seconds).__name__}")
    if not 0 <= seconds < math.inf:
        raise ValueError(f"{name} must be a finite number of seconds from 0, not {seconds}")
    return max(round(seconds * 1000), 1) if seconds else 0


def positive(name: str, seconds: float) -> float:
    """Checks an argument that is a time limit."""
    if millis(name, seconds) == 0:
        raise ValueError(f"{name} must be more than 0 seconds, not {seconds}")
    return seconds


class Timer:
    """How long a lease certainly lives. Any thread may read it.

    It counts from before the first attempt of the last renewal, because the cluster may have applied
    any attempt. So it ends before the lease does. Once it has ended, no renewal restarts it.
    """

    def __init__(self, started: float, ttl: float) -> None:
        self._end = started + ttl * (1 - _DRIFT)
        self._ended = False

    @property
    def remaining(self) -> float:
        left = self._end - clock()
        if left <= 0:
            self._ended = True
        return 0.0 if self._ended else left

    def extend(self, started: float, ttl: float) -> None:
        if self.remaining:
            self._end = max(self._end, started + ttl * (1 - _DRIFT))

    def end(self) -> None:
        self._ended = True
