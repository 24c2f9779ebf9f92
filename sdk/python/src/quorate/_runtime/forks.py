"""Keeps forks apart from calls into OpenSSL.

Those calls release the GIL, and take locks that a forked child would inherit as held. They work on
buffers in memory, so a fork that waits for them never waits for the network.

There is no mutex, because a signal handler may call the client or fork at any point. Each side announces
itself, and then looks for the other. Neither waits for its own thread, which is running Python code.
"""

import _socket
import os
import time
from collections.abc import Callable
from contextlib import closing, suppress
from threading import get_native_id
from typing import ParamSpec, TypeVar

_P = ParamSpec("_P")
_T = TypeVar("_T")

# Both sides give up after so many seconds, because a signal handler or a fork hook may block the other one.
_PATIENCE = 2
_POLL = 0.0005

# The thread of each call in progress.
_calls: dict[object, int] = {}
# The deadline of each fork in progress, by thread.
_forks: dict[int, float] = {}


def between_forks(call: Callable[_P, _T], *args: _P.args, **kwargs: _P.kwargs) -> _T:
    """Makes a call during which no other thread forks."""
    key = object()
    thread = get_native_id()
    while True:
        try:
            _calls[key] = thread
            if not _forks or thread in _forks or max(_forks.copy().values(), default=0) < time.monotonic():
                return call(*args, **kwargs)
        finally:
            _calls.pop(key, None)
        _pause()


def _pause() -> None:
    """Under gevent or eventlet, `time.sleep` would run other greenlets in the middle of a fork."""
    # Neither patches `_socket`. In CPython 3.11, a wait on `SimpleQueue` can miss its timeout, and never end.
    with suppress(OSError), closing(_socket.socket(_socket.AF_UNIX, _socket.SOCK_DGRAM)) as silent:
        silent.settimeout(_POLL)
        silent.recv(1)


def _before_fork() -> None:
    thread = get_native_id()
    _forks[thread] = deadline = time.monotonic() + _PATIENCE
    while set(_calls.copy().values()) - {thread} and time.monotonic() < deadline:
        _pause()


def _after_in_parent() -> None:
    _forks.pop(get_native_id(), None)


def _after_in_child() -> None:
    _calls.clear()
    _forks.clear()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=_before_fork, after_in_parent=_after_in_parent, after_in_child=_after_in_child)
