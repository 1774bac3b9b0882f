"""Clients that open very many streams or connections, or leave in the middle of their calls."""

import asyncio
import resource

from client import Client, spread
from dataset import EMPTY_LEASE, LARGE, PLAIN
from encoding import LARGE_BYTES, request
from http2 import DEFAULT_WINDOW_BYTES, Call, Connection

from etcd_grpc import prefix

FIRST_MESSAGES = {
    "Watch/Watch": request("Watch", create_request={"key": b"absent"}),
    "Lease/LeaseKeepAlive": request("LeaseKeepAlive", ID=EMPTY_LEASE),
    "KV/Put": [],
}
# Linux has about 28,000 ports for the connections to one address.
CONNECTIONS_MAX_COUNT = 16_000


async def many_streams(client: Client) -> None:
    method = client.choose("method", *FIRST_MESSAGES)
    connect = client.connect if FIRST_MESSAGES[method] else client.connect_stalling
    async for connection in spread(await connect(client.choose("connections", 1, 8, 48)), client.count_for(8000)):
        connection.open(method).send(FIRST_MESSAGES[method])


async def many_connections(client: Client) -> None:
    """Each connection has a watch, and makes a put that grows its buffers."""
    files_count, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    attempts = iter(range(min(client.count_for(50_000), files_count // 2, CONNECTIONS_MAX_COUNT)))

    async def connect() -> None:
        for _ in attempts:
            if connection := await client.try_connect(DEFAULT_WINDOW_BYTES):
                connection.open("Watch/Watch").send(FIRST_MESSAGES["Watch/Watch"])
                client.put(connection, 16_000)

    await asyncio.gather(*(connect() for _ in range(256)))


async def begin_calls(client: Client, connection: Connection) -> list[Call]:
    """Begins calls of several kinds, and returns at a random point of their progress."""
    calls = [client.put(connection, size_bytes) for size_bytes in [LARGE_BYTES, 60_000, *[100] * 20]]
    for keys in prefix(PLAIN), prefix(LARGE):
        calls.append(connection.open("KV/Range").finish(request("Range", **keys)))
        calls.append(connection.open("Watch/Watch").send(request("Watch", create_request=keys | {"start_revision": 1})))
    await asyncio.sleep(client.random.choice([0.001, 0.02, 0.3]))
    return calls


async def reset_streams(client: Client) -> None:
    async def repeat(connection: Connection) -> None:
        while connection.is_open:
            for call in await begin_calls(client, connection):
                call.reset()

    await asyncio.gather(*map(repeat, await client.connect_stalling(client.count_for(32 * LARGE_BYTES))))


async def dropped_connections(client: Client) -> None:
    async def repeat() -> None:
        while True:
            (connection,) = await client.connect_stalling(1)
            await begin_calls(client, connection)
            connection.drop()

    await asyncio.gather(*(repeat() for _ in range(client.count_for(32 * LARGE_BYTES))))


BEHAVIOURS = [many_streams, many_connections, reset_streams, dropped_connections]
