"""Two defaults of uWSGI that do not suit threads.

It forks its workers without telling Python. If the master has a thread that waits for the GIL, they hang.
And before 2.0.27, a worker's threads run only while it handles a request.
"""

import os
import sys
import threading
from functools import cache

from .base import log

_FORK_OPTIONS = ("py-call-osafterfork", "py-call-fork-hooks", "py-call-uwsgi-fork-hooks")


def forbids_threads() -> bool:
    """Whether this thread will fork the workers of uWSGI, without Python's help.

    A program that calls from a thread of its own has already taken that risk.
    """
    uwsgi = sys.modules.get("uwsgi")
    if uwsgi is None or not hasattr(uwsgi, "has_threads") or threading.current_thread() is not threading.main_thread():
        return False
    is_master = uwsgi.worker_id() == 0 and uwsgi.masterpid() in (0, os.getpid())
    return is_master and not any(option in uwsgi.opt for option in _FORK_OPTIONS)


def warns_of_renewals() -> bool:
    """Logs the option to set, if uWSGI keeps leases from being renewed. Returns whether it does."""
    if forbids_threads():
        _warn_once("locks and leases are not renewed while uWSGI imports the application: set lazy-apps = true")
    elif not getattr(sys.modules.get("uwsgi"), "has_threads", True):
        _warn_once("locks and leases are renewed only during requests: set enable-threads = true in uWSGI")
    else:
        return False
    return True


@cache
def _warn_once(message: str) -> None:
    log.warning(message)
