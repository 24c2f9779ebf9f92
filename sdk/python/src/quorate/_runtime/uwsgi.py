"""uWSGI before 2.0.27 supports threads only with the option `enable-threads`.

Without it, a thread runs only while its process handles a request. And if the master has a thread, that
waits for the GIL when the workers are forked, which then hang.
"""

import os
import sys
from functools import cache

from .base import log


def lacks_threads() -> bool:
    uwsgi = sys.modules.get("uwsgi")
    return not getattr(uwsgi, "has_threads", True)


def forbids_threads() -> bool:
    """Whether this process lacks threads, and is the one that forks the workers."""
    if not lacks_threads():
        return False
    uwsgi = sys.modules["uwsgi"]
    return uwsgi.worker_id() == 0 and uwsgi.masterpid() in (0, os.getpid())


@cache
def warn_once() -> None:
    log.warning("locks and leases are renewed only during requests: set enable-threads = true in uWSGI")
