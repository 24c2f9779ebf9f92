"""Adds the inherited fences to each command. They belong to the client and not to a handle, so none can miss them."""

import time
from typing import Any

from .._core.errors import Error, RefusedError
from .._core.inherited import Inherited
from .._core.request import Request, query
from .._core.session import Command, Fences
from .commands import Commands
from .transport import Transport

# Every token may ask this, and the response names the cluster.
_STATUS = Request("GET", "/v1/status")
_OF_LOCKS = ("renew_lease", "revoke_lease", "collect", "release", "cancel")
# These only keep or return what the process holds. They must work after an outer lock is lost, or an inner one
# would pass on while its work still ends, or stay taken for its whole TTL.
_RENEWALS_AND_RELEASES = {
    "locks": _OF_LOCKS,
    "quorate-locks": _OF_LOCKS,
    "jobs": ("heartbeat", "acknowledge", "fail", "leave"),
    "quorate-queues": ("renew", "postpone"),
    "chat": ("logout",),
}


class Inheritance:
    def __init__(self, inherited: Inherited, transport: Transport, commands: Commands) -> None:
        self._inherited = inherited
        self._transport = transport
        self._commands = commands

    async def run(self, command: Command) -> Any:
        """Like `Commands.run`."""
        if command.name in _RENEWALS_AND_RELEASES.get(command.service, ()):
            return await self._commands.run(command)
        if self._transport.servers.cluster is None:
            await self._transport.query(_STATUS, command.deadline - time.monotonic())
        try:
            return await self._run_fenced(command)
        except RefusedError as error:
            if error.refusal != "fenced" or not await self._drop_completed_job(command.deadline):
                raise
        return await self._run_fenced(command)

    async def fences(self, own: Fences, timeout: float) -> Fences:
        """Returns all tokens for a request outside the session, once the cluster is known."""
        await self._drop_completed_job(time.monotonic() + timeout)
        return self._inherited.added_to(own, self._transport.servers.cluster)

    async def _run_fenced(self, command: Command) -> Any:
        fences = self._inherited.added_to(command.fences, self._transport.servers.cluster)
        return await self._commands.run(command.fenced(fences))

    async def _drop_completed_job(self, deadline: float) -> bool:
        """Drops the fence of a job that this very attempt has completed: the process is then the job's daemon."""
        if self._inherited.job is None:
            return False
        number, fence = self._inherited.job
        if not fence.applies_to(self._transport.servers.cluster):
            return False
        try:
            job = await self._transport.query(query("jobs", "status", {"id": number}), deadline - time.monotonic())
        except Error:
            return False
        if job["state"] != "done" or job["token"] != fence.token:
            return False
        self._inherited.drop(fence)
        return True
