"""Clients that overuse leases and locks."""

import asyncio

from client import Client, spread
from dataset import EMPTY_LEASE, FULL_LEASE, LEASE_TTL_S, LEASED
from encoding import LARGE_BYTES, request, with_length
from http2 import Connection
from outcomes import Outcome

from etcd_grpc import MESSAGES

# Lower IDs belong to the dataset and to the well-behaved client.
FIRST_LEASE = 100
GRANTS_AT_ONCE_COUNT = 128


async def grant_batch(client: Client, connection: Connection) -> list[int]:
    """Returns the IDs of the leases that were granted."""
    grants = client.model.grants
    leases = range(FIRST_LEASE + len(grants), FIRST_LEASE + len(grants) + GRANTS_AT_ONCE_COUNT)
    for lease in leases:
        grants[lease] = connection.open("Lease/LeaseGrant").finish(request("LeaseGrant", ID=lease, TTL=LEASE_TTL_S))
    return [lease for lease in leases if await grants[lease].ended == Outcome.SERVED]


async def many_leases(client: Client) -> None:
    """Each lease takes a call, so this needs a larger --seconds to reach the node's limit."""
    batches = iter(range(client.count_for(400 * GRANTS_AT_ONCE_COUNT)))

    async def grant(connection: Connection) -> None:
        for _ in batches:
            await grant_batch(client, connection)

    await asyncio.gather(*map(grant, await client.connect(4)))


async def revocation(client: Client) -> None:
    (connection,) = await client.connect(1)
    # The other clients first fill the node's memory.
    await asyncio.sleep(client.random.uniform(0.5, 1.5))
    client.model.deletes[LEASED] = connection.open("Lease/LeaseRevoke").finish(request("LeaseRevoke", ID=FULL_LEASE))


async def lease_key_lists(client: Client) -> None:
    listing = request("LeaseTimeToLive", ID=FULL_LEASE, keys=True)
    connections = await (client.connect(8) if client.choose("reads", False, True) else client.connect_paused())
    async for connection in spread(connections, client.count_for(2 * LARGE_BYTES)):
        connection.open("Lease/LeaseTimeToLive").finish(listing)


async def renewal_flood(client: Client) -> None:
    (renewal,) = request("LeaseKeepAlive", ID=EMPTY_LEASE)
    frame_count, stream_count = client.choose("renewals in a frame and in a stream", (1, 4000), (2000, 20_000))
    frames = [renewal * frame_count] * (stream_count // frame_count)
    connections = await (client.connect(8) if client.choose("reads", False, True) else client.connect_paused())
    # The node keeps about 256 bytes for each frame that it has not read.
    async for connection in spread(connections, client.count_for(len(frames) * (len(frames[0]) + 256))):
        connection.open("Lease/LeaseKeepAlive").send(frames)


async def lock_waiters(client: Client) -> None:
    """Each waiter has a lease of its own. The keys of the lock are outside the model."""
    name = b"lock".ljust(client.choose("name bytes", 10, 4000), b"-")
    connections = await client.connect(client.choose("connections", 1, 8))
    async for connection in spread(connections, client.count_for(10_000 * GRANTS_AT_ONCE_COUNT)):
        for lease in await grant_batch(client, connection):
            lock = MESSAGES["v3lockpb.LockRequest"](name=name, lease=lease)
            connection.open("v3lockpb.Lock/Lock").finish(with_length(lock.SerializeToString()))


BEHAVIOURS = [many_leases, revocation, lease_key_lists, renewal_flood, lock_waiters]
