"""The Python client of Quorate. A command that it sends again after a failure is applied once."""

from ._async.client import AsyncClient
from ._async.follow import AsyncFollow, AsyncMirror
from ._async.jobs import AsyncQueue, AsyncWorker
from ._async.keys import AsyncCounter, AsyncLimit, AsyncRegister
from ._async.kv import AsyncKv
from ._async.leases import AsyncLease, AsyncLeases
from ._async.locks import AsyncElection, AsyncLock
from ._async.pipeline import AsyncPipeline
from ._async.watch import AsyncWatch
from ._core.entry import Deleted, Entry, KeyRow
from ._core.errors import Error, NotAppliedError, OutcomeUnknownError, RefusedError
from ._core.events import Change, Event
from ._core.health import Health
from ._core.job import FinalError, Job, JobFailedError
from ._core.lease import LeaseDetails
from ._core.pipeline import Pending, Submitted, Writes
from ._sync.client import Client
from ._sync.follow import Follow, Mirror
from ._sync.jobs import Queue, Worker
from ._sync.keys import Counter, Limit, Register
from ._sync.kv import Kv
from ._sync.leases import Lease, Leases
from ._sync.locks import Election, Lock
from ._sync.pipeline import Pipeline
from ._sync.watch import Watch

__all__ = [
    "AsyncClient",
    "AsyncCounter",
    "AsyncElection",
    "AsyncFollow",
    "AsyncKv",
    "AsyncLease",
    "AsyncLeases",
    "AsyncLimit",
    "AsyncLock",
    "AsyncMirror",
    "AsyncPipeline",
    "AsyncQueue",
    "AsyncRegister",
    "AsyncWatch",
    "AsyncWorker",
    "Change",
    "Client",
    "Counter",
    "Deleted",
    "Election",
    "Entry",
    "Error",
    "Event",
    "FinalError",
    "Follow",
    "Health",
    "Job",
    "JobFailedError",
    "KeyRow",
    "Kv",
    "Lease",
    "LeaseDetails",
    "Leases",
    "Limit",
    "Lock",
    "Mirror",
    "NotAppliedError",
    "OutcomeUnknownError",
    "Pending",
    "Pipeline",
    "Queue",
    "RefusedError",
    "Register",
    "Submitted",
    "Watch",
    "Worker",
    "Writes",
]
