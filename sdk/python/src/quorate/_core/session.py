"""Commands, their numbers in a session, and the batches that carry them.

- Each command gets the next number when it is first sent, and keeps it for all retries.
- `acked` is the largest number up to which the client waits for no reply. That includes commands
  that it has given up: it never sends them again, and the servers refuse a delayed copy.
- `WINDOW` numbers may be above `acked`, and a few more if threads race. The servers keep 1,024 replies.
- An atomic batch counts as one command, and has a request of its own.
"""

import copy
import itertools
import json
import re
import time
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from .errors import Error
from .request import Request, encode
from .retry import Failure, Kind, Retries, judge
from .timer import clock

WINDOW = 1000
# The size of a log entry. A larger command is sent alone.
_BATCH_BYTES = 1 << 20
# The servers' limit for a body, without the brackets of a batch.
_COMMAND_BYTES = (8 << 20) - 2
_ATOMIC_COMMANDS = 1024
FENCES_MAX = 16
_IDEMPOTENCY_KEY = re.compile(r"[!-~]([ -~]{0,254}[!-~])?")

Fences = tuple[int, ...]


def _add_fences(item: dict[str, object], fences: Fences) -> None:
    # Unlike the header, no proxy can drop this.
    item["Quorate-Fence"] = fences


def check_idempotency_key(key: str | None) -> str | None:
    """The key becomes a header."""
    if key is not None and not isinstance(key, str):
        raise TypeError(f"an idempotency key must be a str, not {type(key).__name__}")
    if key is not None and not _IDEMPOTENCY_KEY.fullmatch(key):
        raise ValueError("an idempotency key must have 1 to 256 printable ASCII characters, and no space at either end")
    return key


class Command:
    """A command, from its call until its outcome."""

    __slots__ = (
        "body",
        "deadline",
        "done",
        "fences",
        "in_flight",
        "maybe_applied",
        "name",
        "outcome",
        "retries",
        "sequence",
        "service",
        "wake",
    )

    is_atomic = False
    sequence: int

    def __init__(
        self, service: str, name: str, fields: Mapping[str, object], timeout: float, fences: Fences = ()
    ) -> None:
        self.service = service
        self.name = name
        self.fences = fences
        item: dict[str, object] = {service: {name: fields}}
        if fences:
            _add_fences(item, fences)
        self._begin(encode(item), timeout)

    def _begin(self, body: bytes, timeout: float) -> None:
        self.body = body
        if len(self.body) > _COMMAND_BYTES:
            raise ValueError(f"the command has {len(self.body)} bytes, but the limit is 8 MiB")
        self.deadline = time.monotonic() + timeout
        # A caller that gives up sets this, from any thread. The command is then not sent any more.
        self.done = False
        self.in_flight = False
        self.maybe_applied = False
        # The reply, or an `Error`. It stays None if the command is given up.
        self.outcome: Any = None
        self.retries: Retries | None = None
        # Tells a caller who waits that the command is done.
        self.wake: Callable[[], None] | None = None

    def fenced(self, fences: Fences) -> "Command":
        """Returns a copy with other fences. This command must not have been sent."""
        other = copy.copy(self)
        if fences != self.fences:
            # The first item of an atomic batch has the fences of all.
            text = self.body.decode()
            first, end = json.JSONDecoder().raw_decode(text)
            _add_fences(first, fences)
            other.fences = fences
            other._begin(encode(first) + text[end:].encode(), self.deadline - time.monotonic())
        return other

    @property
    def is_in_doubt(self) -> bool:
        """Whether the outcome is unknown if the client gives up now."""
        # In this order, because the sender's thread sets the second before it clears the first.
        return self.in_flight or self.maybe_applied

    def finish(self, outcome: object) -> None:
        if not self.done:
            self.outcome = outcome
            self.done = True
            if self.wake:
                self.wake()

    def give_up(self) -> None:
        self.finish(None)

    def result(self) -> Any:
        if isinstance(self.outcome, Error):
            raise self.outcome
        return self.outcome


class AtomicBatch(Command):
    """One or more commands that are applied together or not at all. Its reply is the list of theirs."""

    __slots__ = ("count", "key")

    is_atomic = True

    def __init__(self, items: Sequence[bytes], timeout: float, fences: Fences, key: str | None = None) -> None:
        self.key = check_idempotency_key(key)
        self.service = self.name = ""
        self.fences = fences
        self.count = len(items)
        if self.count > _ATOMIC_COMMANDS:
            raise ValueError(f"the atomic batch has {self.count} commands, but the limit is {_ATOMIC_COMMANDS}")
        # A server that does not know the header, or does not get it, refuses this key.
        first = {**json.loads(items[0]), "Quorate-Atomic": True}
        if fences:
            _add_fences(first, fences)
        self._begin(b",".join([encode(first), *items[1:]]), timeout)


class Session:
    """The client's state of a session. Threads share it without a lock, but each command has one sender."""

    def __init__(self, id: int, ttl: float) -> None:
        self.id = id
        self.ttl = ttl
        self.is_lost = False
        self._renewed = clock()
        self._numbers = itertools.count(1)
        # A number that was given out. It is the largest one, unless threads have raced.
        self._last = 0
        # For each command that is not settled, a number below its own.
        self._floors: dict[Command, int] = {}

    @property
    def is_usable(self) -> bool:
        """False also after a long pause: in an expired session, a command's outcome would be unknown."""
        return not self.is_lost and clock() - self._renewed < self.ttl

    def renew(self) -> None:
        self._renewed = clock()

    @property
    def _acked(self) -> int:
        last = self._last
        return min(floors.values()) if (floors := self._floors.copy()) else last

    @property
    def room(self) -> int:
        return WINDOW - (self._last - self._acked)

    def number(self, command: Command) -> None:
        # The floor comes first, so that no other thread can acknowledge the number in between.
        self._floors[command] = self._last
        self._last = command.sequence = next(self._numbers)

    def take(self, waiting: deque[Command]) -> list[Command]:
        """Removes the commands for one batch from `waiting`, and numbers them."""
        batch: list[Command] = []
        size, end = 0, self._acked + WINDOW
        while waiting and self._last < end and (not batch or size + len(waiting[0].body) <= _BATCH_BYTES):
            if batch and (batch[0].is_atomic or waiting[0].is_atomic):
                break
            command = waiting.popleft()
            if not command.done:
                self.number(command)
                size += len(command.body)
                batch.append(command)
        return batch

    def settle(self, commands: Sequence[Command]) -> list[Command]:
        """Frees the numbers of the commands that are done, and returns the others."""
        rest = []
        for command in commands:
            if command.done:
                self._floors.pop(command, None)
            else:
                rest.append(command)
        return rest

    def launch(self, commands: Sequence[Command], retries: Retries) -> list[Command]:
        """Returns the commands for the next attempt.

        This sets `in_flight` and then reads `done`. A caller who gives up does the reverse. So a command
        whose caller reports "not applied" is never sent.
        """
        now = time.monotonic()
        for command in commands:
            command.retries = retries
            if command.deadline <= now:
                command.give_up()
            elif not command.done:
                command.in_flight = True
        return self.settle(commands)

    def request(self, batch: Sequence[Command]) -> Request:
        """The request for one attempt. Because it lists the numbers, the commands are independent."""
        runs: list[list[int]] = []
        for command in batch:
            if runs and runs[-1][1] + 1 == command.sequence:
                runs[-1][1] += 1
            else:
                runs.append([command.sequence, command.sequence])
        headers = {
            "Quorate-Session": str(self.id),
            "Quorate-Sequence": ",".join(f"{first}-{last}" for first, last in runs),
            "Quorate-Acked": str(self._acked),
        }
        if isinstance(first := batch[0], AtomicBatch):
            headers |= {"Quorate-Atomic": "true", "Quorate-Sequence": str(first.sequence)}
            if first.key is not None:
                headers["Quorate-Idempotency-Key"] = first.key
        body = b"[%b]" % b",".join([command.body for command in batch])
        return Request("POST", "/v1/batch", body, headers, is_change=True)

    def receive(self, batch: Sequence[Command], answer: Any) -> Failure | None:
        """Finishes the commands that the answer to an attempt decides. Returns why others are left."""
        if not isinstance(answer, Failure) and not _has_replies(answer, batch):
            answer = Failure(Kind.BROKEN, "its answer is not the reply to this batch", maybe_applied=True)
        if isinstance(answer, Failure):
            for command in batch:
                self._note(command, answer)
            return answer
        self.renew()
        if batch[0].is_atomic:
            batch[0].finish(answer)
            return None
        left = None
        for command, item in zip(batch, answer, strict=True):
            # A reply may have a field `refused` too, but always has a revision.
            if "revision" in item:
                command.finish(item)
                continue
            failure = judge(item["refused"].get("status", 409), item["refused"])
            self._note(command, failure)
            if failure.is_final:
                command.finish(failure.error(command.maybe_applied))
            else:
                left = failure
        return left

    def _note(self, command: Command, failure: Failure) -> None:
        command.maybe_applied |= failure.maybe_applied
        command.in_flight = False
        if failure.kind is Kind.SESSION_LOST:
            self.is_lost = True


def _has_replies(answer: Any, batch: Sequence[Command]) -> bool:
    if not isinstance(answer, list) or not all(isinstance(item, dict) for item in answer):
        return False
    if isinstance(batch[0], AtomicBatch):
        return len(answer) == batch[0].count and all("revision" in item for item in answer)
    return len(answer) == len(batch) and all(
        "revision" in item or isinstance(item.get("refused"), dict) for item in answer
    )
