"""Reads of many counters or registers."""

from collections.abc import AsyncIterator, Iterable
from dataclasses import replace
from typing import Any

from .._core.errors import NotAppliedError, OutcomeUnknownError, RefusedError
from .._core.request import Read, check_name
from .._core.writes import KEYS, value_of
from .caller import AsyncCaller

# The limits of the API for a page, and for the operations of a transaction.
PAGE = 1000
_OPERATIONS = 128


async def scan(
    caller: AsyncCaller, service: str, prefix: str, after: str | None, read: Read
) -> AsyncIterator[tuple[str, Any]]:
    async for _, rows in pages(caller, service, prefix, after, read):
        for row in rows:
            yield row["name"], value_of(row)


async def pages(
    caller: AsyncCaller, service: str, prefix: str, after: str | None, read: Read
) -> AsyncIterator[tuple[int, list[dict[str, Any]]]]:
    """Yields the revision and the rows of each page."""
    while True:
        page = await caller.query(service, "list", {"prefix": prefix, "after": after, "limit": PAGE, "read": read})
        yield page["revision"], sorted(page[f"{service}s"] + page.get("binary", []), key=lambda row: row["name"])
        if (after := page["next"]) is None:
            return


async def get_many(caller: AsyncCaller, service: str, names: Iterable[str]) -> list[Any]:
    if isinstance(names, str):
        raise TypeError("names must be a list of names, not one str")
    keys = [{service: check_name(service, name)} for name in names]
    # Like any other read, this works after the loss of a lock.
    unfenced = replace(caller, fences=())
    values = []
    for start in range(0, len(keys), _OPERATIONS):
        values += await _get_chunk(unfenced, keys[start : start + _OPERATIONS])
    return values


async def _get_chunk(caller: AsyncCaller, keys: list[dict[str, str]]) -> list[Any]:
    # Unlike a transaction, the query returns a value of any size.
    if len(keys) == 1:
        return [value_of(await caller.query(KEYS, "get", keys[0]))]
    try:
        reply = await caller.call(KEYS, "transaction", {"then": [{"get": key} for key in keys]})
        return [value_of(result) for result in reply["results"]]
    except OutcomeUnknownError as error:
        raise NotAppliedError("not applied: the read got no reply; call again", code=error.code) from error
    except RefusedError as error:
        if error.refusal != "too_large":
            raise
    half = len(keys) // 2
    return await _get_chunk(caller, keys[:half]) + await _get_chunk(caller, keys[half:])
