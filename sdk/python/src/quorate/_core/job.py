"""A job, as its handler sees it."""

import json
import signal
import traceback
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from datetime import datetime, timezone
from types import FrameType
from typing import Any, cast

from ..types import JobsClaim, JobsResult
from .errors import RefusedError
from .pipeline import Writes
from .request import Item, encode_item
from .timer import Duration, Timer, clock, millis

_RESULT_BYTES = 1 << 16
# Of a long traceback, the beginning has the cause, and the end has the error.
_TRACEBACK_HEAD = 4 << 10
_TRACEBACK_TAIL = 11 << 10
_PLACEHOLDER = "\0quorate: result not stored: "
_CAUSE_LENGTH = 256
_PROGRESS_BYTES = 128
# Ends a progress text that was too long.
_CUT = " [truncated]"
# With these signals, a handler limits its own time.
_TIMERS = {number for number in signal.Signals if number.name in ("SIGALRM", "SIGVTALRM", "SIGPROF", "SIGXCPU")}


class FinalError(Exception):
    """A handler raises this if further attempts are useless. The job becomes a dead letter at once."""


class JobFailedError(Exception):
    """A job has no result, because it is a dead letter or was cancelled."""


class _Completion(Writes):
    """A fork or a process pool can copy it, but the worker sends only the original."""

    def __init__(self, getpid: Callable[[], int]) -> None:
        super().__init__()
        self._getpid = getpid
        self._pid = getpid()

    @property
    def is_copy(self) -> bool:
        return self._getpid() != self._pid

    def _check_open(self) -> None:
        if self.is_copy:
            raise RuntimeError("this job belongs to another process; return a value, and call this in the handler")
        super()._check_open()


class Job:
    """One attempt at a job. A worker passes it to its handler.

    Attributes:
        id: The id that `submit` returned.
        payload: The text that was submitted.
        key: Jobs of one key run one after the other.
        attempt: The number of this attempt, from 1.
        token: Grows with each claim, so that other systems can reject an older attempt.
        fence: The token, for `client.fenced`.
        last_progress: What earlier attempts last passed to `progress`; empty if nothing, or if it was too long.
        slot: The time in UTC for which a schedule has submitted the job, the same in every attempt. Otherwise None.
        postponements: How often the job has postponed itself.
        completion: Has the methods of a pipeline. Its calls are applied exactly once, in the step in which the
            job becomes done. If one is refused, none is applied, and the attempt has failed.
    """

    def __init__(
        self,
        claim: JobsClaim,
        last_progress: str,
        timer: Timer,
        *,
        getpid: Callable[[], int] = int,
        details: Mapping[str, Any] | None = None,
    ) -> None:
        self.id = claim["id"]
        self.payload = claim["payload"]
        self.key = claim["key"]
        self.attempt = claim["attempt"]
        self.token = claim["token"]
        self.fence = self.token
        self.last_progress = "" if last_progress.endswith(_CUT) else last_progress
        self._details = details = details or {}
        slot_ms = details.get("slot_ms")
        self.slot = None if slot_ms is None else datetime.fromtimestamp(slot_ms / 1000, timezone.utc)
        self.postponements: int = details.get("postponements", 0)
        self._may_restart = not details.get("at_most_once")
        self._completion = _Completion(getpid)
        self.completion: Writes = self._completion
        # The timer of the worker's lease.
        self._timer = timer
        self._begun = clock()
        self._progress = ""
        self._postponed_ms: int | None = None
        # When the job was taken from its handler for good.
        self._lost_at: float | None = None
        self._on_loss: Callable[[], object] | None = None
        self._has_seen_loss = False
        # What a subtask of its handler has ended the event loop with.
        self._exit: SystemExit | None = None

    def __repr__(self) -> str:
        return f"<Job {self.id}, attempt {self.attempt}>"

    def __getstate__(self) -> dict[str, Any]:
        """A copy for a process pool cannot take the event loop's callback along."""
        return {**self.__dict__, "_on_loss": None}

    @property
    def lost(self) -> bool:
        """Whether the job was cancelled or has timed out, or the worker's lease may have ended. Stop working then."""
        if self._is_lost:
            self._has_seen_loss = True
        return self._has_seen_loss

    @property
    def _is_lost(self) -> bool:
        # A copy misses the renewals. If it gave up, the worker would report unfinished work as done.
        return self._lost_at is not None or not (self._timer.remaining or self._completion.is_copy)

    @property
    def _is_void(self) -> bool:
        """Whether the outcome must not be reported. If only the timer has ended unseen, the cluster decides."""
        return self._lost_at is not None or self._has_seen_loss

    @property
    def _has_ended(self) -> bool:
        return self.completion._closed is not None

    def _again(self) -> "Job":
        """Returns the same attempt for a new run of its handler."""
        claim = JobsClaim(id=self.id, payload=self.payload, key=self.key, attempt=self.attempt, token=self.token)
        progress = self._progress or self.last_progress
        getpid = self._completion._getpid
        return Job(claim, progress, self._timer, getpid=getpid, details=self._details)

    def _end(self) -> None:
        self.completion._closed = f"the handler of {self} has ended; attach commands before it returns"

    def _mark_lost(self) -> None:
        """Unlike `_lose`, this is safe outside the thread of the event loop."""
        if self._lost_at is None:
            self._lost_at = clock()

    def _lose(self) -> None:
        self._mark_lost()
        if self._on_loss:
            self._on_loss()

    def json(self) -> Any:
        """Returns the payload, parsed as JSON. An empty one is None."""
        return json.loads(self.payload or "null")

    def progress(self, text: str) -> None:
        """Records how far the job is, with the next heartbeat.

        The cluster keeps 128 bytes. The beginning of a longer text is shown, but no attempt resumes from it.
        """
        data = text.encode(errors="replace")
        if len(data) > _PROGRESS_BYTES:
            data = data[: _PROGRESS_BYTES - len(_CUT)] + _CUT.encode()
        self._progress = data.decode(errors="ignore")

    def postpone(self, delay: Duration) -> None:
        """When the handler ends, the job returns to its queue for `delay`, and this attempt does not count."""
        self.completion._check_open()
        self._postponed_ms = millis("delay", delay)

    def on_complete(self, *commands: Item) -> None:
        """Like the calls of `completion`, for commands as `client.atomic` takes them."""
        self.completion._check_open()
        self.completion._items += [encode_item(command) for command in commands]


@dataclass(frozen=True)
class Failure:
    """Why an attempt has failed, in the fields of the command `fail`."""

    error: str
    traceback: str = ""
    last: bool = False
    still_running: bool = False


def failure(error: BaseException) -> Failure:
    """Describes whatever a handler has raised."""
    try:
        message = str(error)
    except Exception:  # noqa: BLE001 - a faulty `__str__` fails only its job
        message = "[no message]"
    trace = "".join(traceback.format_exception(error)).encode(errors="replace")
    if len(trace) > _TRACEBACK_HEAD + _TRACEBACK_TAIL:
        trace = b"%b\n[truncated]\n%b" % (trace[:_TRACEBACK_HEAD], trace[-_TRACEBACK_TAIL:])
    cause = f"{type(error).__name__}: {message}"[:1024].encode(errors="replace").decode()
    return Failure(cause, trace.decode(errors="ignore"), last=isinstance(error, FinalError))


def is_from_signal(error: BaseException) -> bool:
    """Whether the handler of a signal other than a timer's has raised this. It gets the frame that it interrupts."""
    outer = None
    for frame, _ in traceback.walk_tb(error.__traceback__):
        values = [
            each for value in list(frame.f_locals.values()) for each in (value if type(value) is tuple else (value,))
        ]
        if outer is not None and any(value is outer for value in values):
            return not any(isinstance(value, int) and value in _TIMERS for value in values)
        if _is_handler_without_arguments(frame):
            return True
        outer = frame
    return False


def _is_handler_without_arguments(frame: FrameType) -> bool:
    """Whether this runs a signal's handler that has deleted its unused arguments, as some style guides ask."""
    code = frame.f_code
    if all(name in frame.f_locals for name in code.co_varnames[: code.co_argcount]):
        return False
    handlers = map(signal.getsignal, signal.valid_signals() - _TIMERS)
    return any(getattr(handler, "__code__", None) is code for handler in handlers)


def placeholder(cause: str) -> str:
    """The text that completes a job whose result cannot be stored. The servers answer a read with its cause."""
    return _PLACEHOLDER + cause[:_CAUSE_LENGTH].encode(errors="replace").decode()


def is_placeholder(result: str) -> bool:
    return result.startswith(_PLACEHOLDER)


def storable_result(result: object) -> str:
    """Turns whatever a handler has returned into its exact text, or else into a placeholder."""
    try:
        text = _text(result)
        size = len(text.encode())
    except UnicodeError:
        return placeholder("it is not UTF-8")
    except Exception as error:  # noqa: BLE001 - the work is done, so nothing may fail the attempt
        return placeholder(f"it cannot be written as JSON ({error})")
    return text if size <= _RESULT_BYTES else placeholder(f"it is longer than {_RESULT_BYTES} bytes")


def _text(result: object) -> str:
    if isinstance(result, str | None):
        return result or ""
    if isinstance(result, bytes | bytearray):
        return result.decode()
    return json.dumps(result, ensure_ascii=False, allow_nan=False, separators=(",", ":"))


class _WithoutResult(dict[str, Any]):
    """A job whose result was not stored. A caller who only needs its state gets no error."""

    def __missing__(self, key: str) -> Any:
        if key != "result":
            raise KeyError(key)
        cause = f"job {self['id']} is done, but its result was not stored: {self['result_error']}"
        message = f"result_not_stored: {cause}. Let the handler store such a result elsewhere, and return its address"
        raise RefusedError(message, code="refused", refusal="result_not_stored")

    def get(self, key: str, default: Any = None) -> Any:
        return self[key] if key == "result" else super().get(key, default)


def guard_result(job: JobsResult) -> JobsResult:
    """Makes reading `result` fail if it was not stored."""
    if "result_error" not in job:
        return job
    return cast(JobsResult, _WithoutResult({key: value for key, value in job.items() if key != "result"}))
