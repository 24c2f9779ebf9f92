"""Completes a job, together with the commands that its handler has attached."""

from .._core.errors import RefusedError
from .._core.job import Job, is_placeholder, placeholder
from .._core.request import encode
from .._core.session import AtomicBatch, Command, Fences
from .engine import Engine

# The refusals that say that the worker no longer has its job.
JOB_LOST = ("stale_token", "unknown_job")


async def complete(engine: Engine, job: Job, result: str, timeout: float, fences: Fences) -> str | None:
    """Returns why the attempt has failed, if the attached commands cannot be applied. It is safe to repeat."""
    fields = {"id": job.id, "token": job.token, "result": result}
    attached = job.completion._items
    try:
        if attached:
            # Without the job's own fence, which would refuse a repetition before `complete` can recognize it.
            command: Command = AtomicBatch([encode({"jobs": {"complete": fields}}), *attached], timeout, fences)
        else:
            command = Command("jobs", "complete", fields, timeout, fences)
    except ValueError as error:
        return f"the attached commands cannot be sent: {error}"
    try:
        await engine.command(command)
    except RefusedError as error:
        is_own = error.index == 0 or not attached
        if is_own and error.refusal == "already_done":
            return None
        if _concerns_worker(error) or (is_own and error.refusal in JOB_LOST):
            raise
        # A proxy, a hook or a full cluster may refuse a result that is within the limit.
        if result and not is_placeholder(result) and (is_own or _lacks_room(error)):
            without = placeholder(f"it was refused ({error.refusal or error.code})")
            return await complete(engine, job, without, timeout, fences)
        if is_own:
            raise
        return f"the attached commands were refused: {error}"
    return None


def _concerns_worker(error: RefusedError) -> bool:
    """Whether any other command of the worker would have failed too."""
    is_fenced = error.refusal == "fenced" and error.index is None
    return is_fenced or error._may_pass or error.code in ("unauthenticated", "wrong_cluster")


def _lacks_room(error: RefusedError) -> bool:
    return error.refusal == "state_full" or (error.index is None and error.code in ("too_large", "http_413"))
