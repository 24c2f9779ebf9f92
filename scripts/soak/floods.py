#!/usr/bin/env python3
"""Measures heartbeats and memory while strangers flood the ports of a primary.

Usage: scripts/soak/floods.py BINARY DIR

BINARY is a release build of quorate. The data of three servers is in DIR, and is deleted in the end.
Prints a line of a Markdown table for each flood. The times are those of linearizable reads: each waits
for a heartbeat from the primary to a backup, and for its answer.
"""

import contextlib
import itertools
import multiprocessing
import resource
import socket
import ssl
import struct
import sys
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "compare"))

from systems import Failed, Quorate, run  # noqa: E402 (needs the path above)

SECS, HANDSHAKES_PER_SECOND, HANDSHAKES_IN_FLIGHT = 10, 1_000, 16
# The distance from the HTTP port of a server to its peer port.
PEER = 100


def connect(port):
    return socket.create_connection(("127.0.0.1", port))


def nothing(_cluster, _port):
    return []


def handshakes(cluster, port):
    """Repeats one ClientHello. The server agrees on a key and signs for each, and the client computes nothing."""
    # With the curve P-384, one core cannot answer 1,000 handshakes in a second.
    cluster.context.set_ecdh_curve("prime256v1")
    output = ssl.MemoryBIO()
    with contextlib.suppress(ssl.SSLWantReadError):
        cluster.context.wrap_bio(ssl.MemoryBIO(), output, server_hostname="127.0.0.1").do_handshake()
    hello, begun, waiting = output.read(), time.monotonic(), []
    for number in range(SECS * HANDSHAKES_PER_SECOND):
        time.sleep(max(0, begun + number / HANDSHAKES_PER_SECOND - time.monotonic()))
        waiting.append(connect(port + number % 2 * PEER))
        waiting[-1].sendall(hello)
        if len(waiting) > HANDSHAKES_IN_FLIGHT:
            with waiting.pop(0) as connection:
                if connection.recv(4096)[:1] != hello[:1]:
                    raise Failed("the server has not answered a handshake")
            yield connection


def unfinished(ports, count, start):
    """Opens connections, and sends only the start of a message on each."""
    for port in itertools.islice(itertools.cycle(ports), count):
        connection = connect(port)
        with contextlib.suppress(OSError):
            connection.sendall(start)
        yield connection
        # A full queue of new connections would delay the next one by a second.
        time.sleep(0.0002)


def half_handshakes(_cluster, port):
    return unfinished([port, port + PEER], 10_000, struct.pack(">BHH", 22, 0x301, 16_000) + bytes(15_000))


def half_frames(cluster, port):
    """The frames name the right cluster, and a member as their sender."""
    protocol, cluster_id = int(run(cluster.binary, "--version").split()[-1]), cluster.cluster()["cluster_id"]
    header = struct.pack("<IIBBQ16sQQ", 24 << 20, 0, protocol, 0, 1, bytes.fromhex(cluster_id), 2, 1)
    return unfinished([port + PEER], 40, header + bytes(23 << 20))


def hold(connections, opened):
    """Keeps the connections open, and counts them, until this process is terminated."""
    held = []
    for connection in connections:
        held.append(connection)
        opened.value += 1
    time.sleep(SECS)


def measure(cluster, title, flood):
    number, term = cluster.primary(), cluster.cluster()["term"]
    name, port = f"S{number}", cluster.http(number)
    reader, times, before = cluster.connect(port, timeout=5), [], cluster.memory(name)
    fork = multiprocessing.get_context("fork")
    opened = fork.Value("Q", lock=False)
    strangers = fork.Process(target=hold, args=(flood(cluster, port), opened), daemon=True)
    strangers.start()
    end = time.monotonic() + SECS
    while (begun := time.monotonic()) < end:
        reader.request("GET", "/v1/counter/get", headers=cluster.headers)
        if b'"value"' not in (answer := reader.getresponse().read()):
            raise Failed(f"a read has failed: {answer}")
        times.append((time.monotonic() - begun) * 1e3)
        time.sleep(0.005)
    strangers.terminate()
    p50, p99 = (sorted(times)[len(times) * percent // 100] for percent in (50, 99))
    print(f"| {title} | {opened.value:,} | {p50:.1f} ms | {p99:.1f} ms | {cluster.cluster()['term'] - term} "
          f"| {before:.0f} → {cluster.memory(name, 'VmHWM'):.0f} MiB |", flush=True)


FLOODS = (
    ("none", nothing, True),
    ("1,000 TLS handshakes per second", handshakes, True),
    ("unfinished TLS handshakes", half_handshakes, True),
    ("unfinished peer messages of 24 MiB", half_frames, True),
    ("the same, cluster not secured", half_frames, False),
)

if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    print("| flood | connections | p50 | p99 | elections | memory: before → peak |\n|---" + "|---:" * 5 + "|")
    for *row, tls in FLOODS:
        with Quorate(Path(sys.argv[2]), sys.argv[1], 3, tls) as servers:
            measure(servers, *row)
