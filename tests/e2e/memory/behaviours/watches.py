"""Watchers that stop reading, and clients with very many watches."""

import asyncio
from base64 import b64encode
from urllib.parse import urlencode

import http1
from client import TICK_S, Client, spread
from dataset import LARGE, LEASED, PLAIN
from encoding import LARGE_BYTES, messages_in, put_operations, request
from outcomes import Outcome

from etcd_grpc import NUMBER, decode, numbered, prefix

# So many writes of a megabyte fill the queue of a watcher.
FOLDER_WRITES_COUNT = 6


def folders(client: Client) -> list[bytes]:
    """The watchers of different folders cannot share their events."""
    return [b"%d/" % number for number in range(client.count_for(FOLDER_WRITES_COUNT * LARGE_BYTES))]


def live_prefixes(client: Client) -> list[bytes]:
    """The dataset is among them, because another client may delete it in one revision."""
    return [start for folder in folders(client) for start in (client.prefix + folder, client.prefix, PLAIN, LEASED)]


async def feed(client: Client) -> None:
    """Fills one folder after the other."""
    size_bytes, pending = client.choose("bytes", 1000, LARGE_BYTES), iter(folders(client))

    async def write(connection) -> None:
        for folder in pending:
            for _ in range(FOLDER_WRITES_COUNT * LARGE_BYTES // (batch_count * size_bytes)):
                pairs = dict(client.new_pair(size_bytes, folder) for _ in range(batch_count))
                call = connection.open("KV/Txn").finish(request("Txn", success=put_operations(pairs)))
                client.model.puts.append((call, pairs))
                await call.ended

    batch_count = min(128, LARGE_BYTES // size_bytes)
    await asyncio.gather(*map(write, await client.connect(3)))


def sse_request(start: bytes, query: dict[str, str]) -> bytes:
    return http1.get("/watch?" + urlencode({"encoding": "base64", "prefix": b64encode(start)} | query))


async def paused_watchers(client: Client) -> None:
    starts = live_prefixes(client)
    async for connection in spread(await client.connect_paused(), len(starts)):
        connection.open("Watch/Watch").send(request("Watch", create_request=prefix(starts.pop()) | {"prev_kv": True}))
    await feed(client)


async def paused_sse_watchers(client: Client) -> None:
    watches = [sse_request(start, {"previous": "true"}) for start in live_prefixes(client)]
    await asyncio.gather(*(http1.stall(client, watch) for watch in watches), feed(client))


async def compacted_watchers(client: Client) -> None:
    """A loader rewrites its keys in large revisions, and compacts those that its paused watcher has not read."""
    (paused,) = await client.connect_stalling(1)
    paused.open("Watch/Watch").send(request("Watch", create_request=prefix(client.prefix)))
    (connection,) = await client.connect(1)
    pairs = dict(client.new_pair(10_000) for _ in range(128))
    rewrite, previous_revision = request("Txn", success=put_operations(pairs)), 0
    while connection.is_open:
        call = connection.open("KV/Txn").finish(rewrite)
        call.reply = bytearray()
        client.model.puts.append((call, pairs))
        if await call.ended != Outcome.SERVED:
            continue
        # The newest revision stays, because the well-behaved client may not have its event yet.
        if previous_revision:
            await connection.open("KV/Compact").finish(request("Compaction", revision=previous_revision)).ended
        (reply,) = messages_in(call.reply)
        previous_revision = decode("TxnResponse", reply).header.revision


async def history_watchers(client: Client) -> None:
    watch = request("Watch", create_request=prefix(client.choose("prefix", PLAIN, LARGE)) | {"start_revision": 1})
    async for connection in spread(await client.connect_paused(), client.count_for(LARGE_BYTES // 2)):
        connection.open("Watch/Watch").send(watch)


async def history_sse_watchers(client: Client) -> None:
    watch = sse_request(client.choose("prefix", PLAIN, LARGE), {"from": "1"})
    await asyncio.gather(*(http1.stall(client, watch) for _ in range(client.count_for(LARGE_BYTES))))


async def many_watches(client: Client) -> None:
    """All watches are on one stream."""
    key_bytes, batch_count = client.choose("key bytes", 10, 2000), 1000
    (template,) = request("Watch", create_request={"key": NUMBER.ljust(key_bytes)})
    (connection,) = await client.connect(1)
    call = connection.open("Watch/Watch")
    call.reply = bytearray()

    def report_replies() -> None:
        for data in messages_in(call.reply):
            reply = decode("WatchResponse", data)
            refusal = Outcome.REFUSED if reply.cancel_reason else Outcome.UNCLEAR
            client.report(refusal if reply.canceled else Outcome.SERVED, "a watch was cancelled without a reason")

    client.resources.callback(report_replies)
    for first in range(0, client.count_for(key_bytes + 400), batch_count):
        call.send([b"".join(numbered(template, first + number) for number in range(batch_count))])
        await asyncio.sleep(0)
        while len(call.unsent) > 30:
            await asyncio.sleep(TICK_S)


BEHAVIOURS = [
    paused_watchers,
    paused_sse_watchers,
    compacted_watchers,
    history_watchers,
    history_sse_watchers,
    many_watches,
]
