"""Notices that a `with` statement has ended, even if an exception has kept `__exit__` from running.

A signal handler can raise before the first line of `__exit__`, so no code there can release a lock for certain.
But the statement looks `__exit__` up before it enters, and holds the result exactly until it ends. So each
look-up gets a new object, and the renewals watch a weak reference to it. A finalizer would swallow signals.
"""

import weakref
from collections.abc import Callable
from contextvars import ContextVar
from functools import partial
from typing import Any, TypeVar, cast

F = TypeVar("F", bound=Callable[..., Any])

# It returns None once its statement has ended.
Block = Callable[[], "partial[Any] | None"]

_LAST: ContextVar["weakref.ref[partial[Any]] | None"] = ContextVar("quorate.block", default=None)


class _Exit:
    def __init__(self, method: Callable[..., Any]) -> None:
        self._method = method

    def __get__(self, instance: object, _: type | None = None) -> Callable[..., Any]:
        if instance is None:
            return self._method
        bound = partial(self._method, instance, statement=object())
        _LAST.set(weakref.ref(bound))
        return bound


def watched(method: F) -> F:
    """Decorates `__exit__`. It gets the keyword `statement`, unless it is looked up in the class."""
    return cast(F, _Exit(method))


def entered(instance: object) -> Block | None:
    """In `__enter__`: returns the statement that is entering `instance`, if a statement is."""
    last = _LAST.get()
    _LAST.set(None)
    bound = last() if last else None
    return last if bound and bound.args[0] is instance else None


def is_success(error: BaseException | None) -> bool:
    """Whether a block that ends with this exception, or with none, reports a success."""
    return error is None or (isinstance(error, SystemExit) and not error.code)


def is_of(block: Block | None, statement: object) -> bool:
    """Whether `block` is the statement whose `__exit__` has got this keyword."""
    bound = block() if block else None
    return bound is not None and bound.keywords["statement"] is statement
