"""Times: the holder's own timer for a lease, and the conversion of the caller's durations."""

import math
import sys
import time
from datetime import timedelta

# A number is in seconds.
Duration = float | timedelta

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


def seconds(name: str, duration: Duration) -> float:
    """Checks the argument `name`, and converts it to seconds."""
    if isinstance(duration, timedelta):
        duration = duration.total_seconds()
    if not isinstance(duration, int | float):
        raise TypeError(f"{name} must be a number of seconds or a timedelta, not {type(duration).__name__}")
    if not 0 <= duration < math.inf:
        raise ValueError(f"{name} must be a finite number of seconds from 0, not {duration}")
    return duration


def millis(name: str, duration: Duration) -> int:
    """Converts the argument `name` to the unit of the HTTP API."""
    checked = seconds(name, duration)
    return max(round(checked * 1000), 1) if checked else 0


def positive(name: str, duration: Duration) -> float:
    """Checks an argument that is a time limit."""
    if not (checked := seconds(name, duration)):
        raise ValueError(f"{name} must be more than 0 seconds, not {duration}")
    return checked


def either(**durations: Duration | None) -> float | None:
    """Returns the seconds of the one argument that is given, or None if none is."""
    given = [seconds(name, duration) for name, duration in durations.items() if duration is not None]
    if len(given) > 1:
        raise ValueError(f"pass {' or '.join(durations)}, not both")
    return given[0] if given else None


def time_left(timeout: Duration | None) -> float | None:
    """Converts the limit of a wait. It may be the rest until a deadline that has passed, or infinite."""
    left = timeout.total_seconds() if isinstance(timeout, timedelta) else timeout
    return None if left is None or left == math.inf else seconds("timeout", max(left, 0))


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

    def restart(self, started: float, ttl: float) -> None:
        """Like `extend`, also after the end. Whoever has seen that end must remember it."""
        self._end = max(self._end, started + ttl * (1 - _DRIFT))
        self._ended = False

    def end(self) -> None:
        self._ended = True
