"""A lease with what depends on it."""

from ..types import LocksLease, LocksLeaseLock


class LeaseDetails(LocksLease):
    """A lease with its claims and keys. A list is None if the token may not read all names of its service."""

    locks: list[LocksLeaseLock] | None
    counters: list[str] | None
    registers: list[str] | None
