"""Requests of the HTTP API, as data."""

import json
import secrets
from base64 import b64encode
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from functools import lru_cache, partial
from itertools import chain
from typing import Any, Literal
from urllib.parse import quote

Read = Literal["linearizable", "lease", "stale"]
# A command as a batch has it: `{"counter": {"add": {"name": "hits", "amount": 1}}}`.
Item = Mapping[str, Mapping[str, object]]
# The longest time for which a server holds a long poll, in seconds.
_WAIT_MAX = 60

# The content type of a value that is not UTF-8.
BINARY = "application/octet-stream"
# Holds the place of a `Base64` in JSON. It is random, so that no user's text contains it.
_MARK = secrets.token_hex(16)

_encoder = partial(json.JSONEncoder, ensure_ascii=False, allow_nan=False, separators=(",", ":"))
_to_json = _encoder().encode


@dataclass(frozen=True, slots=True)
class Base64:
    """Bytes that `encode` writes as a string. As a str, they would take thrice as long, in a search for escapes."""

    data: bytes


def encode(value: object) -> bytes:
    blobs: list[bytes] = []

    def mark(item: object) -> str:
        if not isinstance(item, Base64):
            raise TypeError(f"Object of type {type(item).__name__} is not JSON serializable")
        blobs.append(b64encode(item.data))
        return _MARK

    text = _encoder(default=mark).encode(value).encode()
    if not blobs:
        return text
    parts = text.split(_MARK.encode())
    return b"".join(chain.from_iterable(zip(parts, [*blobs, b""], strict=True)))


def encode_item(item: Item) -> bytes:
    """Checks only the shape. The servers know the services and their fields."""
    if isinstance(item, Mapping) and len(item) == 1:
        ((service, command),) = item.items()
        if isinstance(command, Mapping) and len(command) == 1:
            return encode({service: dict(command)})
    raise TypeError("a command must have the form {service: {command: fields}}")


def check_name(kind: str, name: str) -> str:
    """The servers would take a missing name for `default`, and a watch of an empty one would never end."""
    if not isinstance(name, str):
        raise TypeError(f"the name of a {kind} must be a str, not {type(name).__name__}")
    if not name:
        raise ValueError(f"the name of a {kind} must not be empty")
    return name


def present(**fields: object) -> dict[str, Any]:
    """The fields that are not None."""
    return {name: value for name, value in fields.items() if value is not None}


@dataclass(slots=True)
class Request:
    """A request that is safe to repeat."""

    method: str
    target: str
    body: bytes | None = None
    headers: Mapping[str, str] = field(default_factory=dict)
    # Whether a lost reply makes the outcome unknown.
    is_change: bool = False
    # Whether it keeps or ends a lease.
    is_urgent: bool = False
    # Whether the response is a stream of events.
    is_stream: bool = False
    # For a long poll, the seconds for which the server may hold it. `target` then has a query.
    wait: float = 0
    # Whether the time limit ends with the head of the response, so that a long body can cross a slow link.
    may_arrive_slowly: bool = False
    # Whether the response may be the bytes of a value. The reply is then `{"value": bytes}`.
    accepts_binary: bool = False


def query(service: str, name: str, params: Mapping[str, object]) -> Request:
    """A query. With the parameter `wait_ms`, it is a long poll."""
    for segment in (service, name):
        if segment in ("", ".", ".."):
            raise ValueError(f"{segment!r} is not the name of a service or a query")
    texts = {key: _text(key, value) for key, value in params.items() if value is not None}
    wait = min(max(int(texts.pop("wait_ms")), 0) / 1000, _WAIT_MAX) if "wait_ms" in texts else 0
    pairs = "&".join([f"{_quote(str(key))}={_quote(text)}" for key, text in texts.items()])
    return Request("GET", f"/v1/{_quote(service)}/{_quote(name)}?{pairs}", wait=wait)


def query_with_body(service: str, name: str, fields: Mapping[str, object], read: Read) -> Request:
    """A query whose fields are too long for a URL."""
    return Request("POST", query(service, name, {"read": read}).target, encode(fields))


@lru_cache(maxsize=256)
def _quote(text: str) -> str:
    return quote(text, safe="")


def _text(key: str, value: object) -> str:
    if isinstance(value, str):
        return value
    if not isinstance(value, int | float):
        raise TypeError(f"the parameter {key} must be a str, a number or a bool, not {type(value).__name__}")
    return _to_json(value)


def urgent(service: str, name: str, fields: Mapping[str, object], fences: Sequence[int] = ()) -> Request:
    """An idempotent command that keeps or ends a lease.

    It needs no session, and is sent alone, because servers then accept it under overload.
    """
    # With `?fenced`, the server refuses the command if a proxy has dropped the header.
    marker, headers = ("?fenced", {"Quorate-Fence": ",".join(map(str, fences))}) if fences else ("", {})
    return Request("POST", f"/v1/{service}/{name}{marker}", encode(fields), headers, is_change=True, is_urgent=True)
