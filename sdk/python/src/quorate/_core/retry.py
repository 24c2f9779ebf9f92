"""Decides after each failed attempt whether to retry, where and when, and what the error is."""

import enum
import random
from dataclasses import dataclass, field
from typing import Any

from .errors import Error, NotAppliedError, OutcomeUnknownError, RefusedError
from .servers import Servers, advertised

_BACKOFF_FIRST = 0.015
_BACKOFF_MAX = 0.25
# So that two servers that point to each other cannot keep a client busy.
_HINTS_WITHOUT_PAUSE = 3
# Behind a proxy, a poll or a renewal can meet the same hung server again. It must leave as quickly then.
_POLL_TIMEOUTS_WITHOUT_GROWTH = 2
# Fewer, because a slow cluster must answer before the lease ends.
_RENEWAL_TIMEOUTS_WITHOUT_GROWTH = 1
_SESSION_CODES = ("sequence_acked", "sequence_reused", "session_expired")
_ADDRESS_CODES = ("peer_port", "wrong_host", "not_a_server", "tls_required")
_LASTING_CODES = ("wrong_cluster", "forbidden", "unauthenticated")


class Kind(enum.Enum):
    """What a failed attempt means for its request."""

    FINAL = "any server would refuse it again"
    SESSION_LOST = "the session cannot tell whether it was applied"
    BUSY = "the server cannot carry it out now"
    BROKEN = "there was no answer"
    SLOW = "there was no connection or no answer in time"
    STRANGER = "the address is useless for every request"
    FOREIGN = "the server belongs to another cluster"


@dataclass(frozen=True)
class Failure:
    """A failed attempt."""

    kind: Kind
    cause: str
    maybe_applied: bool = False
    problem: dict[str, Any] = field(default_factory=dict)
    # Whether the token was refused, but its file may soon have another one.
    awaits_token: bool = False
    # Whether the server's certificate is not trusted.
    is_untrusted: bool = False

    @property
    def code(self) -> str | None:
        return self.problem.get("code")

    @property
    def is_final(self) -> bool:
        return self.kind in (Kind.FINAL, Kind.SESSION_LOST)

    @property
    def is_useless(self) -> bool:
        return self.kind in (Kind.STRANGER, Kind.FOREIGN)

    def error(self, maybe_applied: bool) -> Error:
        """The error of a request that ends with this answer, after attempts that may have been applied."""
        code, refusal = self.code, self.problem.get("refusal")
        error: Error
        if self.kind is Kind.SESSION_LOST:
            error = OutcomeUnknownError(f"outcome unknown: {self.cause}", code=code)
        # A service's refusal is the stored reply to the command. Others concern only their attempt.
        elif maybe_applied and refusal is None:
            cause = f"an earlier attempt may have been applied, and a later one failed: {self.cause}"
            error = OutcomeUnknownError(f"outcome unknown: {cause}", code=code)
        else:
            error = RefusedError(self.cause, code=code, refusal=refusal, current=self.problem.get("current"))
        error.index, error.service, error.command = map(self.problem.get, ("index", "service", "command"))
        error.is_lasting = code in _LASTING_CODES and refusal is None and not self.awaits_token
        # After an unknown outcome, the next request gets the plain refusal, if there is one.
        error._may_pass = not isinstance(error, RefusedError) or self.awaits_token or refusal == "too_many_sessions"
        return error


def judge(status: int, problem: Any) -> Failure:
    """Classifies an error response."""
    is_ours = isinstance(problem, dict) and isinstance(problem.get("code"), str)
    if not is_ours:
        detail = "the answer comes from a proxy or another program; check the address"
        problem = {"code": f"http_{status}", "detail": detail}
    code = problem["code"]
    cause = f"{problem.get('refusal') or code}: {problem.get('detail')}"
    if problem.get("refusal") is not None:
        return Failure(Kind.FINAL, cause, problem=problem)
    if code in _SESSION_CODES:
        return Failure(Kind.SESSION_LOST, cause, True, problem)
    if code in _ADDRESS_CODES:
        return Failure(Kind.STRANGER, cause, problem=problem)
    if (status in (408, 421, 429) or status >= 500) and code != "panicked":
        outcome = problem.get("outcome") or ("not_applied" if status in (421, 429) else "unknown")
        return Failure(Kind.BUSY, cause, outcome != "not_applied", problem)
    return Failure(Kind.FINAL if is_ours or status == 413 else Kind.STRANGER, cause, problem=problem)


def foreign(ours: str | None, theirs: str, *, maybe_applied: bool) -> Failure:
    """The failure if a server of another cluster has answered."""
    cause = (
        f"wrong_cluster: this client uses cluster {ours}, but the server belongs to {theirs}. "
        "Check the addresses. If that cluster has replaced the old one, create a new client"
    )
    return Failure(Kind.FOREIGN, cause, maybe_applied, {"code": "wrong_cluster"})


class Retries:
    """The state of one request between its attempts."""

    def __init__(
        self, servers: Servers, attempt_timeout: float, *, is_poll: bool = False, is_urgent: bool = False
    ) -> None:
        self._servers = servers
        self.is_poll = is_poll
        self._timeouts_without_growth = 0
        if is_poll:
            self._timeouts_without_growth = _POLL_TIMEOUTS_WITHOUT_GROWTH
        elif is_urgent:
            self._timeouts_without_growth = _RENEWAL_TIMEOUTS_WITHOUT_GROWTH
        self.attempt_timeout = attempt_timeout
        # Where the last attempt went.
        self.server = servers.given[0]
        self.restart(None)

    def restart(self, wanted: str | None) -> None:
        """Forgets the failures. The next attempt goes to `wanted`, if that is usable."""
        self._wanted = wanted
        self._backoff = _BACKOFF_FIRST
        self._hints = self._timeouts = self.failed = 0
        self._unreachable: set[str] = set()
        # The last failure of each server, the newest last.
        self._failures: dict[str, Failure] = {}
        self._ending: Failure | None = None

    def choose(self) -> str:
        """Picks the server for the next attempt. During the pause, a probe may have found a better one."""
        if self._wanted and self._wanted in self._servers.usable():
            self.server = self._wanted
        elif self._failures:
            tried = {url: turn for turn, url in enumerate(self._failures)}
            self.server = min(self._servers.usable(), key=lambda url: tried.get(url, -1))
        else:
            self.server = self._servers.best()
        return self.server

    @property
    def is_hopeless(self) -> bool:
        return self._ending is not None

    def after(self, failure: Failure) -> float | None:
        """Records a failure. Returns the pause before the next attempt, or None to give up."""
        server, self._wanted = self.server, None
        self.failed += 1
        self._failures.pop(server, None)
        self._failures[server] = failure
        if failure.is_final or all(map(self._is_useless, self._servers.order)):
            self._ending = failure
            return None
        if failure.kind is Kind.BUSY:
            return self._after_busy(failure)
        if failure.kind is Kind.SLOW:
            self._timeouts += 1
            if self._timeouts > self._timeouts_without_growth:
                # More requests do not help a slow cluster, so give the next attempt more time.
                self.attempt_timeout *= 2
        self._servers.avoid(server, is_silent=failure.kind is Kind.SLOW)
        self._unreachable.add(server)
        return 0 if any(url not in self._failures for url in self._servers.usable()) else self._pause(0)

    def _is_useless(self, url: str) -> bool:
        if url in self._servers.disproven and url not in self._servers.usable():
            return True
        return url in self._failures and self._failures[url].is_useless

    def _after_busy(self, failure: Failure) -> float:
        primary = advertised(failure.problem.get("primary"))
        if primary in self._unreachable:
            # Ignore this hint once, because another address of the same server may work.
            self._unreachable.remove(primary)
        elif primary and primary != self.server:
            self._servers.hint(primary)
            self._wanted = primary
            self._hints += 1
            if self._hints <= _HINTS_WITHOUT_PAUSE and primary in self._servers.usable():
                return 0
        # Under overload, another server would not do better. But it may have room for a long poll.
        elif failure.code == "overloaded" and not self.is_poll:
            self._wanted = self.server
        return self._pause((failure.problem.get("retry_after_ms") or 0) / 1000)

    def _pause(self, asked: float) -> float:
        jitter = random.uniform(0.5, 1)
        pause = max(self._backoff * jitter, asked * (0.75 + jitter / 2))
        self._backoff = min(self._backoff * 2, _BACKOFF_MAX)
        return pause

    def error(self, maybe_applied: bool) -> Error:
        """The error of a request that has given up, or whose time is over."""
        if self._ending is None:
            return self.late(maybe_applied)
        if self._ending.code is None:
            error = self._summary("no address is usable", maybe_applied)
        else:
            error = self._ending.error(maybe_applied)
        if self._ending.kind is Kind.STRANGER:
            # A proxy may answer for servers that restart. But if none has ever answered, the address is wrong.
            is_foreign = any(failure.kind is Kind.FOREIGN for failure in self._failures.values())
            error._may_pass = self._servers.have_answered and not is_foreign
        return error

    def late(self, maybe_applied: bool) -> Error:
        """The error of a caller whose time is over."""
        return self._summary("no reply before the timeout", maybe_applied)

    def _summary(self, cause: str, maybe_applied: bool) -> Error:
        # The caller of a command reads them while another thread retries its batch.
        failures = self._failures.copy()
        cause += "".join(f"\n  {url}: {failure.cause}" for url, failure in failures.items())
        codes = [failure.code for failure in reversed(failures.values()) if failure.code]
        # The cluster is only the wrong one if no server of the right one has answered.
        code = min(codes, key=lambda code: code == "wrong_cluster", default=None)
        kind, outcome = (OutcomeUnknownError, "outcome unknown") if maybe_applied else (NotAppliedError, "not applied")
        error = kind(f"{outcome}: {cause}", code=code)
        error.is_lasting = code == "wrong_cluster"
        error._may_pass = not error.is_lasting
        return error
