"""Three NATS servers, for their key-value store."""

from __future__ import annotations

import json
from pathlib import Path

from systems import System

PORT = 25000
NUMBERS = (1, 2, 3)


class Nats(System):
    """Each server syncs a write to disk before it acknowledges it. By default, NATS does that every two minutes."""

    def __init__(self, directory: Path, binary: str | Path) -> None:
        super().__init__(directory)
        self.binary = binary

    @property
    def addresses(self) -> str:
        return ",".join(f"127.0.0.1:{PORT + number}" for number in NUMBERS)

    def configuration(self, number: int) -> dict[str, object]:
        routes = [f"nats://127.0.0.1:{PORT + 100 + other}" for other in NUMBERS if other != number]
        return {
            "server_name": f"n{number}",
            "listen": f"127.0.0.1:{PORT + number}",
            "http": f"127.0.0.1:{PORT + 200 + number}",
            "jetstream": {"store_dir": str(self.directory / f"n{number}"), "sync_interval": "always"},
            "cluster": {"name": "compare", "listen": f"127.0.0.1:{PORT + 100 + number}", "routes": routes},
        }

    def start(self) -> None:
        for number in NUMBERS:
            file = self.directory / f"n{number}.conf"
            file.write_text(json.dumps(self.configuration(number), indent=2), encoding="utf-8")
            self.launch(f"n{number}", self.binary, "--config", file)
        for number in NUMBERS:
            self.wait_until(f"n{number} is not healthy",
                            lambda port=PORT + 200 + number: self.get(port, "/healthz")[0] == 200)
