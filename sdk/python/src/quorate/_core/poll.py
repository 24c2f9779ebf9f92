"""Cuts a long poll into short ones, so that a server that hangs is noticed, even behind a proxy."""

import math
import random
from dataclasses import replace

from .request import Request

SLICE = 1.0
# With many polls, slices grow by up to this for each. A client then sends about 100 requests a second.
_SLICE_PER_POLL = 0.02
# By how much a server's timer may seem to end early.
_TOLERANCE = 0.02


def slice_for(shortest: float, polls: int) -> float:
    return random.uniform(shortest, max(shortest, polls * _SLICE_PER_POLL))


class Poll:
    """An answer does not say whether it is final. But one that comes before the end of its slice must be."""

    def __init__(self, request: Request, now: float, slice: float) -> None:
        self.until = now + request.wait
        self._request = request
        self._usual = self._slice = slice
        self._slice_end = now

    def next(self, now: float, polls: int) -> Request:
        """The request for the next slice, while the client has this number of polls."""
        wait = slice_for(self._slice, polls) if self._slice else 0
        wait = max(min(wait, self.until - now), 0)
        self._slice_end = now + wait
        return replace(self._request, target=f"{self._request.target}&wait_ms={math.ceil(wait * 1000)}", wait=wait)

    def hurry(self) -> None:
        """Makes the next attempt ask without waiting, because its server may hang."""
        self._slice = 0

    def is_final(self, now: float) -> bool:
        """Judges an answer that has just arrived."""
        late = now - self._slice_end + _TOLERANCE
        # On a slow link, a final answer must still arrive within the next slice.
        self._slice = self._usual + 2 * late
        return late < 0 or now >= self.until
