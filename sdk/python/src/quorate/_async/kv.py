"""Keys, of which counters and registers are typed views."""

from collections.abc import AsyncIterator

from typing_extensions import Unpack

from .._core import writes
from .._core.entry import Entry, KeyRow, entry_of, revision_of, row_of
from .._core.errors import Error, RefusedError
from .._core.events import Cursor, Event
from .._core.request import Read, check_name
from .._core.writes import KV, DeleteOptions, SetOptions, value_of
from .._engine.patience import Patience
from .bulk import PAGE
from .caller import AsyncCaller
from .watch import AsyncWatch

Changes = dict[str, str | bytes | None]


class AsyncKv:
    """The keys, as `quorate kv` and Redis clients see them.

    A whole number is stored as a counter, which `client.counter` can add to, and any other value as a register.
    A value is read as a str, which has the digits of a number, or as bytes if it is not UTF-8.
    """

    def __init__(self, caller: AsyncCaller) -> None:
        self._caller = caller

    async def get(self, key: str, default: str | None = None, *, read: Read = "linearizable") -> str | bytes | None:
        """Returns the value, or `default` if the key does not exist. By default, it includes all earlier writes."""
        value = value_of(await self._caller.query(KV, "get", {"key": check_name("key", key), "read": read}))
        return default if value is None else value

    async def entry(self, key: str, *, read: Read = "linearizable") -> Entry | None:
        """Returns the value with its `mod_revision` and its `ttl`, or None if the key does not exist."""
        return entry_of(key, await self._caller.query(KV, "get", {"key": check_name("key", key), "read": read}))

    async def set(self, key: str, value: str | bytes | int, **options: Unpack[SetOptions]) -> bool:
        """Replaces the value and the expiry. Returns False if a condition does not hold.

        Args:
            key: Up to 256 bytes.
            value: Up to 256 KiB.
            **options: With `ttl` or `lease`, the key expires. With `keep_ttl=True`, it keeps its TTL or lease.
                Pass at most one condition. With `if_absent=True` or `if_value=None`, the key must not exist. With
                another `if_value`, it must have that value. With `if_revision`, it must have that `mod_revision`,
                or not exist for 0; None is a TypeError.
        """
        try:
            await self.put(key, value, **options)
        except RefusedError as error:
            if error.refusal == "compare_failed":
                return False
            raise
        return True

    async def put(self, key: str, value: str | bytes | int, **options: Unpack[SetOptions]) -> int | None:
        """Like `set`, but returns the key's new `mod_revision`, which is None before cluster version 7.

        Refused with `compare_failed` if a condition does not hold. The error's `current` is then a dict with the
        key's `mod_revision` and its `value`, as in the HTTP API. Above 1 KiB, it has the `length` instead.
        """
        return revision_of(await self._caller.call(*writes.set_key(key, value, options)))

    async def delete(self, key: str, **options: Unpack[DeleteOptions]) -> bool:
        """Removes a key. Returns False if it did not exist, or if a condition does not hold.

        Args:
            key: Up to 256 bytes.
            **options: The key must have the value `if_value`, or the `mod_revision` `if_revision`. None is a TypeError.
        """
        try:
            return await self.remove(key, **options)
        except RefusedError as error:
            if error.refusal == "compare_failed":
                return False
            raise

    async def remove(self, key: str, **options: Unpack[DeleteOptions]) -> bool:
        """Like `delete`, but refused as `put` is if a condition does not hold. Returns whether the key existed."""
        return bool((await self._caller.call(*writes.delete_key(key, options)))["changed"])

    async def list(
        self, prefix: str = "", *, after: str | None = None, read: Read = "linearizable"
    ) -> AsyncIterator[tuple[str, str | bytes]]:
        """Yields the name and value of each key, ordered by name. It reads pages, so it is no snapshot."""
        async for row in self.rows(prefix, after=after, read=read):
            yield row.key, row.value

    async def rows(
        self, prefix: str = "", *, after: str | None = None, read: Read = "linearizable"
    ) -> AsyncIterator[KeyRow]:
        """Like `list`, but yields objects that also have the `mod_revision`."""
        while True:
            page = await self._caller.query(KV, "list", {"prefix": prefix, "after": after, "limit": PAGE, "read": read})
            for row in page["keys"]:
                yield row_of(row)
            if (after := page["next"]) is None:
                return

    async def follow(self, prefix: str = "") -> AsyncIterator[Changes]:
        """Yields all keys with this prefix as one dict, which may be empty, and then dicts with what has changed.

        A deleted key has the value None. After each dict, you have the state at one revision, so the keys of a
        transaction or a pipeline come together. Changes in quick succession may come as one. It waits through any
        outage, also at its start.
        """
        keys: Changes = {}
        parts: Changes = {}
        is_first = True
        async for event in self._events(prefix):
            part = event.data
            if part["part"] == 0:
                parts = dict.fromkeys(keys if part["all"] else ())
            parts.update((row["key"], value_of(row)) for row in part["keys"])
            if part["more"]:
                continue
            changes = {key: value for key, value in sorted(parts.items()) if keys.pop(key, None) != value}
            keys.update((key, value) for key, value in parts.items() if value is not None)
            if changes or is_first:
                is_first = False
                yield changes

    async def _events(self, prefix: str) -> AsyncIterator[Event]:
        bridge = self._caller.bridges.here()
        patience = Patience(bridge.engine.runtime, "follow", prefix)
        async with AsyncWatch[Event](self._caller, Cursor(KV, (), prefix, 0)) as watch:
            while True:
                try:
                    async for event in watch:
                        patience.recovered()
                        yield event
                except Error as error:
                    if not error._may_pass:
                        raise
                    await bridge.run(patience.pause, error)
                else:
                    return
