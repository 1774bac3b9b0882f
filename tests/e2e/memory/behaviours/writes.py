"""Clients that write too much at once, or stall in an upload."""

import asyncio

from client import TICK_S, Client, spread
from dataset import PLAIN
from encoding import LARGE_BYTES, encode, put, put_operations, request, with_length

from etcd_grpc import prefix


async def paused_uploads(client: Client) -> None:
    """No put is completed, so the model allows none of their keys."""
    size_bytes, sent_bytes = client.choose(
        "bytes and sent bytes", (LARGE_BYTES, 990_000), (LARGE_BYTES, 30_000), (30_000, 29_000)
    )
    connections = await client.connect_stalling(client.choose("connections", 1, 8, 48))
    async for connection in spread(connections, client.count_for(sent_bytes)):
        head, value = put(*client.new_pair(size_bytes))
        connection.open("KV/Put").send([head, memoryview(value)[:sent_bytes]])


async def slow_uploads(client: Client) -> None:
    """Each put sends most of its value at once, and the rest in some ticks."""
    tick_bytes, ticks_count = client.choose("bytes for each tick", 10, 20_000), 14
    connections = await client.connect_stalling(client.choose("connections", 1, 8, 48))

    async def upload(connection) -> None:
        key, value = client.new_pair(LARGE_BYTES)
        head, body = map(memoryview, put(key, value))
        call = connection.open("KV/Put").send([head, body[: -ticks_count * tick_bytes]])
        client.model.puts.append((call, {key: value}))
        for left in range(ticks_count, 1, -1):
            await asyncio.sleep(TICK_S)
            call.send([body[-left * tick_bytes :][:tick_bytes]])
        call.finish([body[-tick_bytes:]])

    turns = [connection async for connection in spread(connections, client.count_for(LARGE_BYTES))]
    await asyncio.gather(*map(upload, turns))


async def large_puts(client: Client) -> None:
    size_bytes = client.choose("bytes", 60_000, 400_000, 1_500_000)
    connections = await client.connect(client.choose("connections", 1, 8, 48))
    async for connection in spread(connections, client.count_for(size_bytes)):
        client.put(connection, size_bytes)


async def small_calls(client: Client) -> None:
    size_bytes, get = client.choose("bytes", 10, 3000), request("Range", **prefix(client.prefix), limit=1)
    connections = await client.connect(client.choose("connections", 1, 8, 48))
    async for connection in spread(connections, client.count_for(16_000)):
        client.put(connection, size_bytes)
        connection.open("KV/Range").finish(get)


async def send_transactions(client: Client, count: int, operations: list[dict], pairs: dict[bytes, bytes]) -> None:
    """Each transaction has the same operations, which put `pairs`, and one more that puts a key of its own."""
    shared = encode("Txn", success=operations)
    async for connection in spread(await client.connect(client.choose("connections", 1, 8, 48)), count):
        own = dict([client.new_pair(10)])
        call = connection.open("KV/Txn").finish(with_length(encode("Txn", success=put_operations(own)), shared))
        client.model.puts += [(call, own), (call, pairs)]


async def large_transactions(client: Client) -> None:
    pairs = dict(client.new_pair(11_000) for _ in range(127))
    operations, returns_values = put_operations(pairs), client.choose("prev_kv", False, True)
    for operation in operations:
        operation["request_put"]["prev_kv"] = returns_values
    await send_transactions(client, client.count_for(127 * 11_000), operations, pairs)


async def dense_transactions(client: Client) -> None:
    """Nesting multiplies the limit of 128 operations, and a decoded operation takes many times its encoded size."""
    kind, width, depth = client.choose(
        "kind, width and depth", ("put", 60, 2), ("put", 26, 3), ("get", 40, 3), ("get", 20, 4), ("get", 2, 14)
    )
    count = width**depth
    pairs = dict(client.new_pair(1) for _ in range(count)) if kind == "put" else {}
    operations = put_operations(pairs) or [{"request_range": {"key": b"k"}}] * count
    while len(operations) > width:
        starts = range(0, len(operations), width)
        operations = [{"request_txn": {"success": operations[start : start + width]}} for start in starts]
    await send_transactions(client, client.count_for(200 * count), operations, pairs)


async def prefix_delete(client: Client) -> None:
    delete = request("DeleteRange", **prefix(PLAIN), prev_kv=client.choose("prev_kv", False, True))
    (connection,) = await client.connect(1)
    # The other clients first fill the node's memory.
    await asyncio.sleep(client.random.uniform(0.5, 1.5))
    client.model.deletes[PLAIN] = connection.open("KV/DeleteRange").finish(delete)


BEHAVIOURS = [
    paused_uploads,
    slow_uploads,
    large_puts,
    small_calls,
    large_transactions,
    dense_transactions,
    prefix_delete,
]
