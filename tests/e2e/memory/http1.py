"""A request in HTTP/1.1 whose reply is read slowly or not at all."""

import asyncio
import json
import re

from client import TICK_S, Client
from outcomes import Outcome, of_http


def get(path: str) -> bytes:
    return f"GET {path} HTTP/1.1\r\nhost: 127.0.0.1\r\n\r\n".encode()


def post(path: str, body: dict) -> bytes:
    text = json.dumps(body)
    head = f"POST {path} HTTP/1.1\r\nhost: 127.0.0.1\r\ncontent-type: application/json\r\ncontent-length: {len(text)}"
    return f"{head}\r\n\r\n{text}".encode()


async def stall(client: Client, request: bytes, tick_bytes: int = 0) -> None:
    """Reads the head of the reply, and then `tick_bytes` at each tick. The connection stays open."""
    try:
        reader, writer = await asyncio.open_connection(*client.address)
        client.resources.callback(lambda: writer.transport.abort())
        writer.write(request)
        head = await reader.readuntil(b"\r\n\r\n")
        status, length = int(head.split()[1]), re.search(rb"content-length: (\d+)", head, re.IGNORECASE)
        body = await reader.readexactly(int(length[1])) if status != 200 and length else b""
        client.report_stalled(of_http(status, body), f"status {status}, {body!r}")
        while await reader.read(tick_bytes):
            await asyncio.sleep(TICK_S)
    except (ConnectionError, asyncio.IncompleteReadError) as error:
        client.report_stalled(Outcome.CUT, str(error))
