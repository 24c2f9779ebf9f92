"""Compares HTTP libraries by one read of a counter, without the client. Needs aiohttp, httpx and urllib3."""

import asyncio
import http.client
import json
import socket
from contextlib import closing
from functools import partial
from types import SimpleNamespace

import aiohttp
import httptools
import httpx
import redis
import urllib3
from measure import HOST, arguments, compare, repeated, server

TARGET = "/v1/counter/get?name=hits"


def with_httptools(connection: socket.socket) -> object:
    headers: dict[bytes, bytes] = {}
    body, ended = bytearray(), bytearray()
    parser = httptools.HttpResponseParser(
        SimpleNamespace(on_header=headers.setdefault, on_body=body.extend, on_message_complete=lambda: ended.append(1))
    )
    connection.sendall(f"GET {TARGET} HTTP/1.1\r\nHost: {HOST}\r\n\r\n".encode())
    while not ended and (data := connection.recv(1 << 16)):
        parser.feed_data(data)
    return json.loads(body)["value"]


def with_http_client(connection: http.client.HTTPConnection) -> object:
    connection.request("GET", TARGET)
    return json.load(connection.getresponse())["value"]


async def with_aiohttp(url: str, calls: int) -> None:
    async with aiohttp.ClientSession() as session:
        for _ in range(calls):
            async with session.get(url) as response:
                json.loads(await response.read())


def main() -> None:
    options = arguments(__doc__)
    with (
        server() as (port, redis_port),
        redis.Redis(HOST, redis_port) as theirs,
        socket.create_connection((HOST, port), timeout=60) as plain,
        closing(http.client.HTTPConnection(HOST, port, timeout=60)) as standard,
        urllib3.HTTPConnectionPool(HOST, port, timeout=60) as pool,
        httpx.HTTPTransport() as transport,
    ):
        url = f"http://{HOST}:{port}{TARGET}"
        loads = {
            "redis-py": repeated(partial(theirs.get, "hits")),
            "httptools": repeated(partial(with_httptools, plain)),
            "http.client": repeated(partial(with_http_client, standard)),
            "aiohttp": lambda calls: asyncio.run(with_aiohttp(url, calls)),
            "urllib3": repeated(lambda: json.loads(pool.urlopen("GET", TARGET).data)),
            "httpx": repeated(lambda: json.loads(transport.handle_request(httpx.Request("GET", url)).read())),
        }
        compare("one read at a time", loads, options.rounds, options.calls)


if __name__ == "__main__":
    main()
