"""Clients that ask for many large lists, and read them slowly or not at all."""

import asyncio
from base64 import b64encode

import http1
from client import TICK_S, Client, spread
from dataset import LARGE, PLAIN
from encoding import LARGE_BYTES, request

from etcd_grpc import prefix


def choose_range(client: Client) -> dict[str, bytes]:
    """The range has many small values, some large ones, or one large one."""
    return prefix(client.choose("prefix", PLAIN, LARGE, LARGE + b"0"))


def as_json(fields: dict[str, bytes]) -> dict[str, str]:
    return {name: b64encode(value).decode() for name, value in fields.items()}


async def paused_lists(client: Client) -> None:
    listing = request("Range", **choose_range(client))
    async for connection in spread(await client.connect_paused(), client.count_for(LARGE_BYTES // 2)):
        connection.open("KV/Range").finish(listing)


async def slow_lists(client: Client) -> None:
    listing, tick_bytes = request("Range", **choose_range(client)), client.choose("bytes for each tick", 10, 32_000)
    connections = await client.connect_stalling(client.choose("connections", 1, 8, 48))
    turns = spread(connections, client.count_for(LARGE_BYTES))
    calls = [connection.open("KV/Range").finish(listing) async for connection in turns]
    while True:
        await asyncio.sleep(TICK_S)
        for call in calls:
            call.read(tick_bytes)


async def sorted_lists(client: Client) -> None:
    target = client.choose("by", "KEY", "MOD", "VALUE")
    keys = prefix(client.choose("prefix", PLAIN, LARGE))
    listing = request("Range", **keys, sort_order="DESCEND", sort_target=target)
    connections = await (client.connect(8) if client.choose("reads", False, True) else client.connect_paused())
    async for connection in spread(connections, client.count_for(4 * LARGE_BYTES)):
        connection.open("KV/Range").finish(listing)


async def stall_in_json(client: Client, listing: bytes) -> None:
    tick_bytes = client.choose("bytes for each tick", 0, 32_000)
    await asyncio.gather(*(http1.stall(client, listing, tick_bytes) for _ in range(client.count_for(LARGE_BYTES))))


async def gateway_lists(client: Client) -> None:
    await stall_in_json(client, http1.post("/v3/kv/range", as_json(choose_range(client))))


async def http_lists(client: Client) -> None:
    keys = as_json({"prefix": choose_range(client)["key"]})
    await stall_in_json(client, http1.post("/read", {"encoding": "base64", "range": keys | {"limit": 10_000}}))


BEHAVIOURS = [paused_lists, slow_lists, sorted_lists, gateway_lists, http_lists]
