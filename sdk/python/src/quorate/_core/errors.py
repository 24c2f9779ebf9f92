"""The three ways in which a call can fail."""

import re
from typing import Any


class Error(Exception):
    """A call has failed. The subclass says whether it may have changed something.

    Attributes:
        code: The error code of the HTTP API, such as `unauthenticated`; None if no server answered.
        refusal: Why a service refused, such as `out_of_bounds` or `fenced`; otherwise None.
        current: The current value, if the refusal has one.
        index: Which command of an atomic batch was refused, from 0; otherwise None.
        service: The service of that command.
        command: The name of that command.
        is_lasting: Whether the client has lost its access: after `wrong_cluster`, `forbidden`, or a refused
            token that has no file, or whose file has not changed for 10 s.
    """

    index: int | None = None
    service: str | None = None
    command: str | None = None
    is_lasting = False
    # Whether a caller who waits should try again.
    _may_pass = False

    def __init__(
        self, message: str, *, code: str | None = None, refusal: str | None = None, current: Any = None
    ) -> None:
        super().__init__(message)
        self.code = code
        self.refusal = refusal
        self.current = current

    @property
    def retry_after(self) -> float | None:
        """After the refusal `rate_limited`, the seconds until the bucket has enough tokens."""
        if self.refusal != "rate_limited" or not isinstance(self.current, dict):
            return None
        return float(self.current["retry_after_ms"]) / 1000


class RefusedError(Error):
    """The cluster rejected the request. Nothing changed, and the same request would fail again."""


class NotAppliedError(Error):
    """No server carried the request out. It is safe to call again."""


class OutcomeUnknownError(Error):
    """The command may have been applied. Read the state before you call again."""


def redacted(text: object) -> str:
    """For quoting an argument, which may be a token in the wrong place."""
    return re.sub(r"q1\.[\w.-]{16,}", "q1.[redacted]", str(text))


def closed(*, maybe_applied: bool = False) -> Error:
    """The error of a call whose client was closed."""
    if maybe_applied:
        return OutcomeUnknownError("outcome unknown: the client was closed before the reply arrived")
    return NotAppliedError("not applied: the client is closed; create a new one")
