"""How a wait, a hold or a worker gets through errors that pass."""

import random

from .._core.errors import Error
from .._runtime.base import Runtime, log

# Most failures have taken their request's time limit already, but a refused token has not.
_PAUSE = 0.2


class Patience:
    """Pauses between the requests of one activity, and logs each kind of trouble once."""

    def __init__(self, runtime: Runtime, activity: str, name: str) -> None:
        self._runtime = runtime
        self._activity = activity
        self._name = name
        self._reported: set[str | None] = set()

    async def pause(self, error: Error) -> None:
        if (trouble := error.refusal or error.code) not in self._reported:
            self._reported.add(trouble)
            log.warning("%s request failed, retrying: %r: %s", self._activity, self._name, error)
        await self._runtime.sleep(_PAUSE * random.uniform(0.5, 1))

    def recovered(self) -> None:
        self._reported.clear()
