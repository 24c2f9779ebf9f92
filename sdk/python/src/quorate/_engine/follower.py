"""Keeps a copy of the keys with a prefix: on demand for a follower, and all the time for a mirror."""

import math
import time
from collections import deque

from .._core.changes import Changes, Copy, Parts, Value, apply, unconfirmed
from .._core.errors import Error
from .._runtime.waits import Flag
from .engine import Engine
from .patience import Patience

# On a slow link, a request gets twice the time of the last one, up to this.
_TIMEOUT_MAX = 300
# The time after which a caller asks again, in case the reader got no thread.
_PATIENCE = 1


class Puller:
    """Asks for the changes since the last state. It has one caller at a time."""

    def __init__(self, engine: Engine, prefix: str, timeout: float, max_silence: float) -> None:
        self.prefix = prefix
        self.max_silence = max_silence
        # When the request began that returned the last state.
        self.asked = -math.inf
        self._transport = engine.transport
        self._timeout = timeout
        self._patience = Patience(engine.runtime, "follow", prefix)
        self._parts = Parts(prefix=prefix)
        self._copy = Copy()
        # How long the last request took, beyond its wait.
        self._last_request = 0.0

    async def pull(self) -> Changes | None:
        """Sends one request. Returns the changes, which may be none, if its answer completes a state."""
        slice = self._transport.slice()
        # A long poll takes a slow answer for a hung server. A plain query has more patience.
        wait = 0 if self._last_request > slice else min(slice, self.max_silence / 4)
        timeout = max(self._timeout, min(2 * self._last_request, _TIMEOUT_MAX))
        request, begun = self._parts.request(wait), time.monotonic()
        try:
            answer = await self._transport.query(request, timeout)
        finally:
            self._last_request = time.monotonic() - begun - request.wait
        self._parts.advance(answer)
        self._copy.add(answer)
        if not self._parts.is_whole:
            return None
        self.asked = begun
        return self._copy.complete()

    async def pull_patiently(self) -> Changes | None:
        """Like `pull`, but only pauses after an error that may pass."""
        try:
            changes = await self.pull()
        except Error as error:
            if not error._may_pass:
                raise
            await self._patience.pause(error)
            return None
        self._patience.recovered()
        return changes


class Follower:
    """A task pulls, and only on demand. So a caller can stop waiting at any time, and loses nothing."""

    def __init__(self, engine: Engine, puller: Puller) -> None:
        self._puller = puller
        self._reader = engine.runtime.spawn(self._read, after=math.inf, is_long=True)
        self._changed = Flag(engine.runtime)
        self._error: Error | None = None
        self._is_wanted = False
        self._has_begun = False
        # At most one result, with the time of its request. Any thread may take it.
        self._results: deque[tuple[Changes, float]] = deque()
        # When a quorum last confirmed the state that the caller has.
        self.confirmed = -math.inf
        self.is_closed = False

    async def next(self) -> Changes | None:
        """Returns None once it is closed."""
        begun, limit = time.monotonic(), self._puller.max_silence
        # The time that the caller has spent elsewhere is no silence of the cluster.
        since = self.confirmed if begun - self.confirmed < limit / 2 else begun
        try:
            while True:
                self._changed.clear()
                if self.is_closed:
                    return None
                if self._results:
                    changes, self.confirmed = self._results.popleft()
                    return changes
                if error := self._error:
                    self._error = None
                    raise error
                now = time.monotonic()
                if (left := max(since, self.confirmed) + limit - now) <= 0:
                    raise unconfirmed(self._puller.prefix, now - self.confirmed if self._has_begun else limit)
                self._is_wanted = True
                self._reader.demand()
                await self._changed.wait(min(left, _PATIENCE))
        finally:
            self._is_wanted = False

    async def close(self) -> None:
        self.stop()

    def stop(self) -> None:
        self.is_closed = True
        self._reader.cancel()
        self._changed.set()

    async def _read(self) -> float:
        try:
            while self._is_wanted and not self._results and not self._error and not self.is_closed:
                changes = await self._puller.pull_patiently()
                if changes is None:
                    continue
                if changes or not self._has_begun:
                    self._has_begun = True
                    self._is_wanted = False
                    self._results.append((changes, self._puller.asked))
                else:
                    self.confirmed = self._puller.asked
        except Error as error:
            self._error = error
        self._changed.set()
        return math.inf


class Reflection:
    """A task pulls all the time. Each state is a new dict, so that readers need no lock."""

    def __init__(self, engine: Engine, puller: Puller) -> None:
        self._puller = puller
        self._task = engine.runtime.spawn(self._keep_current, after=math.inf, is_long=True)
        self._keys: dict[str, Value] = {}
        self._failure: Error | None = None
        self.confirmed = -math.inf
        self.is_closed = False

    async def start(self) -> None:
        while self.confirmed == -math.inf:
            self._apply(await self._puller.pull())
        self._task.demand()

    def read(self) -> dict[str, Value]:
        if self._failure:
            raise self._failure.with_traceback(None)
        if (age := time.monotonic() - self.confirmed) > self._puller.max_silence:
            raise unconfirmed(self._puller.prefix, age)
        return self._keys

    async def close(self) -> None:
        self.stop()

    def stop(self) -> None:
        self.is_closed = True
        self._task.cancel()

    def _apply(self, changes: Changes | None) -> None:
        if changes is None:
            return
        if changes:
            keys = self._keys.copy()
            apply(keys, changes)
            self._keys = keys
        self.confirmed = self._puller.asked

    async def _keep_current(self) -> float:
        try:
            while not self.is_closed:
                self._apply(await self._puller.pull_patiently())
        except Error as error:
            self._failure = error
        return math.inf
