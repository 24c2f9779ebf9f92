"""A job, as its handler sees it."""

import json
import re
from typing import Any

from ..types import JobsClaim
from .request import Item, encode_item
from .timer import Timer

_RESULT_BYTES = 1 << 16
TRUNCATED = "\n[truncated]"
_SURROGATE = re.compile("[\ud800-\udfff]")


class FinalError(Exception):
    """A handler raises this if further attempts are useless. The job becomes a dead letter at once."""


class JobFailedError(Exception):
    """A job has no result, because it is a dead letter or was cancelled."""


class Job:
    """One attempt at a job. A worker passes it to its handler.

    Attributes:
        id: The id that `submit` returned.
        payload: The text that was submitted.
        key: Jobs of one key run one after the other.
        attempt: The number of this attempt, from 1.
        token: Grows with each claim, so that other systems can reject an older attempt.
        fence: The token, for `client.fenced`. None if the job was claimed before an upgrade was finalized.
        last_progress: What earlier attempts last passed to `progress`; empty if nothing.
    """

    def __init__(self, claim: JobsClaim, last_progress: str, timer: Timer, *, is_fence: bool = False) -> None:
        self.id = claim["id"]
        self.payload = claim["payload"]
        self.key = claim["key"]
        self.attempt = claim["attempt"]
        self.token = claim["token"]
        self.fence = self.token if is_fence else None
        self.last_progress = last_progress
        self._timer = timer
        self._progress = ""
        self._attached: list[bytes] = []
        self._has_ended = False
        self._is_final = False

    def __repr__(self) -> str:
        return f"<Job {self.id}, attempt {self.attempt}>"

    @property
    def lost(self) -> bool:
        """Whether the job was cancelled, or the worker's lease may have ended. Stop working then."""
        return not self._timer.remaining

    def json(self) -> Any:
        """Returns the payload, parsed as JSON. An empty one is None."""
        return json.loads(self.payload or "null")

    def progress(self, text: str) -> None:
        """Records how far the job is, with the next heartbeat. The cluster keeps 128 bytes."""
        self._progress = text.encode(errors="replace")[:128].decode(errors="ignore")

    def on_complete(self, *commands: Item) -> None:
        """Attaches commands, as `client.atomic` takes them, to the completion of this attempt.

        They are applied exactly once, in the step in which the job becomes done. If one is refused, none is
        applied, and the attempt has failed.
        """
        if self._has_ended:
            raise RuntimeError(f"the handler of {self} has ended; attach commands before it returns")
        self._attached += [encode_item(command) for command in commands]


def fit_result(result: object) -> str:
    """Turns whatever a handler has returned into a text that the cluster can store."""
    text = _SURROGATE.sub("\ufffd", _text(result)[: _RESULT_BYTES + 1])
    data = text.encode()
    if len(data) <= _RESULT_BYTES:
        return text
    return data[: _RESULT_BYTES - len(TRUNCATED)].decode(errors="ignore") + TRUNCATED


def _text(result: object) -> str:
    if isinstance(result, str | None):
        return result or ""
    if isinstance(result, bytes | bytearray):
        return result[: _RESULT_BYTES + 1].decode(errors="replace")
    try:
        return json.dumps(result, ensure_ascii=False, allow_nan=False, separators=(",", ":"))
    except Exception as error:  # noqa: BLE001 - the work is done, so nothing may fail the attempt
        return f"[not serializable: {error}]"
