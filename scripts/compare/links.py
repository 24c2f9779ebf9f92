"""Slow links between the servers of a system: relays on loopback that delay all bytes."""

from __future__ import annotations

import asyncio
import threading
from functools import partial
from typing import cast

HOST = "127.0.0.1"
ROUND_TRIP_MS = 20
# A relay listens this far above the port of its server.
DISTANCE = 50


class End(asyncio.Protocol):
    """One of the two connections of a relay. Its bytes reach the other one half a round trip later."""

    transport: asyncio.Transport
    other: End

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)

    def data_received(self, data: bytes) -> None:
        asyncio.get_running_loop().call_later(ROUND_TRIP_MS / 2_000, self.other.transport.write, data)

    def connection_lost(self, exc: Exception | None) -> None:
        if hasattr(self, "other"):
            asyncio.get_running_loop().call_later(ROUND_TRIP_MS / 2_000, self.other.transport.close)


class Accepted(End):
    """The connection from a peer. It is read once the server has accepted the other one."""

    def __init__(self, port: int) -> None:
        self.port = port

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        self.transport.pause_reading()
        self.connecting = asyncio.create_task(self.connect())

    async def connect(self) -> None:
        other = End()
        other.other = self
        try:
            await asyncio.get_running_loop().create_connection(lambda: other, HOST, self.port)
        except OSError:
            self.transport.close()
        else:
            self.other = other
            self.transport.resume_reading()


class Links:
    """Runs the relays on one thread, until the program ends."""

    def __init__(self) -> None:
        self.loop = asyncio.new_event_loop()
        self.relays: dict[int, asyncio.AbstractServer] = {}
        threading.Thread(target=self.loop.run_forever, daemon=True).start()

    def to(self, port: int) -> int:
        """Returns a port that leads to `port` over a slow link."""
        if port not in self.relays:
            listening = self.loop.create_server(partial(Accepted, port), HOST, port + DISTANCE)
            self.relays[port] = asyncio.run_coroutine_threadsafe(listening, self.loop).result()
        return port + DISTANCE
