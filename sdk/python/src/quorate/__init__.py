"""The Python client of Quorate. A command that it sends again after a failure is applied once."""

from ._async.client import AsyncClient
from ._async.jobs import AsyncQueue, AsyncWorker
from ._async.keys import AsyncCounter, AsyncLimit, AsyncRegister
from ._async.leases import AsyncLeases
from ._async.locks import AsyncElection, AsyncLock
from ._async.watch import AsyncWatch
from ._core.errors import Error, NotAppliedError, OutcomeUnknownError, RefusedError
from ._core.events import Change, Event
from ._core.job import Job
from ._core.lease import LeaseDetails
from ._sync.client import Client
from ._sync.jobs import Queue, Worker
from ._sync.keys import Counter, Limit, Register
from ._sync.leases import Leases
from ._sync.locks import Election, Lock
from ._sync.watch import Watch

__all__ = [
    "AsyncClient",
    "AsyncCounter",
    "AsyncElection",
    "AsyncLeases",
    "AsyncLimit",
    "AsyncLock",
    "AsyncQueue",
    "AsyncRegister",
    "AsyncWatch",
    "AsyncWorker",
    "Change",
    "Client",
    "Counter",
    "Election",
    "Error",
    "Event",
    "Job",
    "LeaseDetails",
    "Leases",
    "Limit",
    "Lock",
    "NotAppliedError",
    "OutcomeUnknownError",
    "Queue",
    "RefusedError",
    "Register",
    "Watch",
    "Worker",
]
