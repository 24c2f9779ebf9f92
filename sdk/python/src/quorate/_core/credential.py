"""The access token, which its file may replace while the client runs."""

from collections.abc import Callable
from contextlib import suppress

from .timer import clock

# The seconds in which a rotation can still write the new token to the file.
_GRACE = 10


class Credential:
    """A token, and since when the cluster has refused it."""

    def __init__(self, token: str | None, reread: Callable[[], str] | None) -> None:
        self.token = token
        self._reread = reread
        self._refused_since: float | None = None

    def accepted(self) -> None:
        self._refused_since = None

    def refused(self, sent: str | None) -> bool:
        """Reads the file again. Returns whether the refusal of the token `sent` is lasting."""
        if self._reread is None:
            return True
        # While the file is being replaced, it may be empty or missing.
        with suppress(ValueError):
            self.token = self._reread()
        if self.token != sent:
            self._refused_since = None
            return False
        now, since = clock(), self._refused_since
        if since is None:
            since = self._refused_since = now
        return now - since >= _GRACE
