"""Keys, of which counters and registers are typed views."""

import builtins
import math
import time
from collections.abc import AsyncIterator, Iterable
from typing import Any

from typing_extensions import Unpack

from .._core import writes
from .._core.changes import Parts, check_prefix
from .._core.entry import Deleted, Entry, KeyRow, entry_of, revision_of, row_of
from .._core.errors import RefusedError
from .._core.request import Read, check_name, encode_item, query, query_with_body
from .._core.timer import Duration, positive, seconds
from .._core.writes import KV, DeleteOptions, SetOptions, decoded, value_of
from .._engine.follower import Puller, Reflection
from .._engine.patience import Patience
from .caller import AsyncCaller
from .follow import AsyncFollow, AsyncMirror

# The number of keys that `delete_prefix` deletes in one step, if it has to name them.
_DELETES = 400


class AsyncKv:
    """The keys, as `quorate kv` and Redis clients see them.

    A whole number is stored as a counter, which `client.counter` can add to, and any other value as a register.
    A value is read as a str, which has the digits of a number, or as bytes if it is not UTF-8.
    """

    def __init__(self, caller: AsyncCaller) -> None:
        self._caller = caller

    async def get(self, key: str, default: str | None = None, *, read: Read = "linearizable") -> str | bytes | None:
        """Returns the value, or `default` if the key does not exist. By default, it includes all earlier writes."""
        request = query(KV, "get", {"key": check_name("key", key), "read": read})
        request.accepts_binary = True
        value = value_of(await self._caller.get(request))
        return default if value is None else value

    async def get_many(self, keys: Iterable[str], *, read: Read = "linearizable") -> builtins.list[str | bytes | None]:
        """Returns the values of up to 10,000 keys, in their order, from one state. They may have 8 MiB in all."""
        if isinstance(keys, str):
            raise TypeError("keys must be a list of names, not one str")
        fields = {"keys": [check_name("key", key) for key in keys]}
        answer = await self._caller.get(query_with_body(KV, "get_many", fields, read))
        return [decoded(value) for value in answer["values"]]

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

    async def delete_prefix(self, prefix: str) -> int:
        """Deletes all keys with this prefix, which must not be empty. Returns how many existed.

        It takes several steps, so a key that is created meanwhile may stay. After an error, call it again.
        """
        if not check_prefix(prefix):
            raise ValueError("an empty prefix would delete all keys; give at least one character")
        deleted = 0
        after = None
        lists_keys = False
        while True:
            try:
                if lists_keys:
                    step = await self._delete_listed(prefix, after)
                else:
                    step = await self._caller.call(KV, "delete_prefix", {"prefix": prefix, "after": after})
            except RefusedError:
                # Hooks need the names, and so do a narrower token and a cluster in an upgrade.
                if lists_keys:
                    raise
                lists_keys = True
                continue
            deleted += int(step["deleted"])
            if (after := step["next"]) is None:
                return deleted

    async def _delete_listed(self, prefix: str, after: str | None) -> dict[str, Any]:
        page = await self._caller.query(KV, "list", {"prefix": prefix, "after": after, "limit": _DELETES})
        deletes = [encode_item({KV: {"delete": {"key": row["key"]}}}) for row in page["keys"]]
        replies = await self._caller.atomic(deletes, None)
        return {"deleted": sum(reply["changed"] for reply in replies), "next": page["next"]}

    async def list(
        self, prefix: str = "", *, after: str | None = None, read: Read = "linearizable"
    ) -> AsyncIterator[tuple[str, str | bytes]]:
        """Yields the name and value of each key, ordered by name. It first reads them all, as one state."""
        for row in await self._read_all(prefix, after, read):
            yield row["key"], decoded(row["value"])

    async def rows(
        self, prefix: str = "", *, after: str | None = None, read: Read = "linearizable"
    ) -> AsyncIterator[KeyRow]:
        """Like `list`, but yields objects that also have the `mod_revision`."""
        for row in await self._read_all(prefix, after, read):
            yield row_of(row)

    async def _read_all(self, prefix: str, after: str | None, read: Read) -> builtins.list[dict[str, Any]]:
        """Returns the keys as the servers send them, ordered by name."""
        parts = Parts(prefix=check_prefix(prefix), after=after, read=read)
        rows: dict[str, dict[str, Any]] = {}
        while True:
            answer = await self._caller.get(parts.request())
            parts.advance(answer)
            if answer["all"]:
                rows.clear()
            for row in answer["keys"]:
                rows[row["key"]] = row
            if parts.is_whole:
                return [rows[key] for key in sorted(rows) if rows[key]["value"] is not None]

    async def wait(self, key: str, *, after: int, timeout: Duration | None = None) -> Entry | Deleted | None:
        """Waits until the value of a key changes. Returns its entry, `Deleted`, or None after the timeout.

        A new TTL alone, or a write of the same value, is no change. It fails if no quorum answers within the
        client's timeout, so None means that nothing has happened.

        Args:
            key: Up to 256 bytes.
            after: The `mod_revision` that you have read, or 0 if the key was absent.
            timeout: By default, it waits without a limit.
        """
        if not isinstance(after, int) or isinstance(after, bool):
            raise TypeError(f"after must be a revision, not {type(after).__name__}")
        parts = Parts(after, key=check_name("key", key))
        until = time.monotonic() + (math.inf if timeout is None else seconds("timeout", timeout))
        bridge = await self._caller.bridge()
        patience = Patience(bridge.engine.runtime, "wait", key)
        while True:
            wait = min(max(until - time.monotonic(), 0), bridge.engine.transport.slice())
            try:
                answer = await self._caller.get(parts.request(wait))
            except RefusedError as error:
                # The token's file may get a new one.
                if error.code != "unauthenticated" or error.is_lasting or time.monotonic() >= until:
                    raise
                await bridge.run(patience.pause, error)
                continue
            parts.advance(answer)
            for row in answer["keys"]:
                if (entry := entry_of(key, row)) or after:
                    return entry or Deleted(key)
            if time.monotonic() >= until:
                return None

    def follow(self, prefix: str = "", *, max_silence: Duration | None = None) -> AsyncFollow:
        """Yields all keys with this prefix as one dict, which may be empty, and then dicts with what has changed.

        A deleted key has the value None. After each dict, you have the current state, so the keys of a
        transaction or a pipeline come together. Changes between two steps come as one. It waits through any
        outage, also at its start. With `max_silence`, a step raises NotAppliedError with the code `unconfirmed` if
        no quorum confirms the state for that long.
        """
        return AsyncFollow(self._caller, check_prefix(prefix), _silence(max_silence))

    async def mirror(self, prefix: str = "", *, max_silence: Duration | None = None) -> AsyncMirror:
        """Returns a local copy of the keys with this prefix, which stays current in the background.

        It fails if it cannot read the keys now, but outlasts a later outage. With `max_silence`, its reads raise
        while no quorum has confirmed the keys for that long.
        """
        check_prefix(prefix)
        bridge = await self._caller.bridge()
        puller = Puller(bridge.engine, prefix, self._caller.timeout, _silence(max_silence))
        reflection = Reflection(bridge.engine, puller)
        mirror = AsyncMirror(self._caller, bridge, reflection)
        await bridge.run(reflection.start)
        return mirror


def _silence(max_silence: Duration | None) -> float:
    return math.inf if max_silence is None else positive("max_silence", max_silence)
