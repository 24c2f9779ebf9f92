"""A job, as its handler sees it."""

from ..types import JobsClaim
from .timer import Timer


class Job:
    """One attempt at a job. A worker passes it to its handler.

    Attributes:
        id: The id that `submit` returned.
        payload: The text that was submitted.
        key: Jobs of one key run one after the other.
        attempt: The number of this attempt, from 1.
        token: Grows with each claim, so that other systems can reject an older attempt.
        last_progress: What earlier attempts last passed to `progress`; empty if nothing.
    """

    def __init__(self, claim: JobsClaim, last_progress: str, timer: Timer) -> None:
        self.id = claim["id"]
        self.payload = claim["payload"]
        self.key = claim["key"]
        self.attempt = claim["attempt"]
        self.token = claim["token"]
        self.last_progress = last_progress
        self._timer = timer
        self._progress = ""

    def __repr__(self) -> str:
        return f"<Job {self.id}, attempt {self.attempt}>"

    @property
    def lost(self) -> bool:
        """Whether the job was cancelled, or the worker's lease may have ended. Stop working then."""
        return not self._timer.remaining

    def progress(self, text: str) -> None:
        """Records how far the job is, with the next heartbeat. The cluster keeps 128 bytes."""
        self._progress = text.encode(errors="replace")[:128].decode(errors="ignore")
