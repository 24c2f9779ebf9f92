"""Keeps a copy of the keys with a prefix: on demand for a follower, and all the time for a mirror."""

import math
import time
from collections import deque

from .._core.changes import TOO_FAST, Changes, Copy, Parts, Value, apply, unconfirmed
from .._core.errors import Error
from .._runtime.waits import Flag
from .engine import Engine
from .patience import Patience

# The time after which a caller asks again, in case the reader got no thread.
_PATIENCE = 1
# An answer counts as current for a call that begins this soon after it, as in a loop with short time limits.
_FRESH = 0.1


class Puller:
    """Asks for the changes since the last state. It has one caller at a time."""

    def __init__(self, engine: Engine, prefix: str, timeout: float, max_silence: float) -> None:
        self.prefix = prefix
        self.max_silence = max_silence
        # When the request began that returned the last state.
        self.asked = -math.inf
        # Whether the server is to answer at once, also without a change.
        self.is_urgent = False
        self._transport = engine.transport
        self._timeout = timeout
        self._patience = Patience(engine.runtime, "follow", prefix)
        self._parts = Parts(prefix=prefix)
        self._copy = Copy()

    async def pull(self) -> Changes | None:
        """Sends one request. Returns the changes, which may be none, if its answer completes a state."""
        wait = 0 if self.is_urgent else min(self._transport.slice(), self.max_silence / 4)
        request = self._parts.request(wait)
        begun = time.monotonic()
        try:
            answer = await self._transport.query(request, self._timeout)
        except Error as error:
            if error.refusal == TOO_FAST:
                self._parts.begin_again()
                self._copy.begin_again()
            raise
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
        self._is_wanted = False
        # What the task has pulled: the changes, the start of their request, and its end. Any thread may take them.
        self._results: deque[tuple[Changes, float, float] | Error] = deque()
        # The changes that arrived while nobody waited. They are returned with those of a newer state.
        self._unreturned: Changes = {}
        # When the current silence becomes an error. It outlasts an interrupted call.
        self._deadline: float | None = None
        # When a quorum last confirmed the state that the caller has.
        self.confirmed = -math.inf
        self.is_closed = False

    async def next(self) -> Changes | None:
        """Returns None once it is closed."""
        begun = time.monotonic()
        try:
            while not self.is_closed:
                self._changed.clear()
                if (changes := self._take(begun)) is not None:
                    return changes
                self._is_wanted = True
                self._reader.demand()
                await self._changed.wait(min(self._time_left(), _PATIENCE))
            return None
        finally:
            self._is_wanted = False

    def _take(self, begun: float) -> Changes | None:
        """Returns the changes for a caller who has waited since `begun`, if there are any."""
        while self._results:
            result = self._results.popleft()
            if isinstance(result, Error):
                raise result
            changes, asked, answered = result
            self._unreturned.update(changes)
            self._deadline = None
            is_news = bool(self._unreturned) or self.confirmed == -math.inf
            # An old result is held back only once, because the caller may never wait long enough for a fresh one.
            self._puller.is_urgent = is_news and answered < begun - _FRESH and not self._puller.is_urgent
            if self._puller.is_urgent:
                continue
            self.confirmed = asked
            if is_news:
                changes, self._unreturned = dict(sorted(self._unreturned.items())), {}
                return changes
        return None

    def _time_left(self) -> float:
        """Raises if the silence has lasted too long."""
        now, limit = time.monotonic(), self._puller.max_silence
        age = 0 if self.confirmed == -math.inf else now - self.confirmed
        if self._deadline is None:
            # A caller who was busy for the whole limit must still give a healthy cluster the time to answer.
            self._deadline = now + max(limit - age, limit / 2)
        if now < self._deadline:
            return self._deadline - now
        self._deadline = None
        raise unconfirmed(self._puller.prefix, age or limit)

    async def close(self) -> None:
        self.stop()

    def stop(self) -> None:
        self.is_closed = True
        self._reader.cancel()
        self._changed.set()

    async def _read(self) -> float:
        try:
            while self._is_wanted and not self._results and not self.is_closed:
                if (changes := await self._puller.pull_patiently()) is not None:
                    self._is_wanted = False
                    self._results.append((changes, self._puller.asked, time.monotonic()))
        except Error as error:
            self._results.append(error)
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
        self._failure = None

    async def _keep_current(self) -> float:
        try:
            while not self.is_closed:
                self._apply(await self._puller.pull_patiently())
        except Error as error:
            self._failure = error
            if error.refusal == TOO_FAST:
                return 0
        return math.inf
