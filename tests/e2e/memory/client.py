"""What each misbehaving client has: its connections, its randomness, its keys, and the outcomes of its calls."""

import asyncio
import itertools
import random
from collections import Counter
from contextlib import ExitStack

import encoding
from http2 import DEFAULT_WINDOW_BYTES, WINDOW_MAX_BYTES, Call, Connection
from model import WRITTEN, Model
from outcomes import Outcome

# A slow client sends or reads once in this time.
TICK_S = 0.25
# A client begins so many calls before the others have their turn.
TURN_CALLS_COUNT = 2048
SMALL_GET = encoding.request("Range", key=b"absent", serializable=True)


class Client:
    def __init__(self, name: str, seed: int, limit_mib: int, addresses: list[str], model: Model):
        self.name, self.limit_mib, self.model = name, limit_mib, model
        # A behaviour makes the same choices in its mix and by itself.
        self.random = random.Random(f"{seed} {name}")
        self.address = self.random.choice(addresses).split(":")
        self.prefix = WRITTEN + name.encode() + b"/"
        self.numbers = itertools.count()
        self.resources = ExitStack()
        self.choices: list[str] = []
        self.outcomes: Counter[Outcome] = Counter()
        self.unclear: list[str] = []

    def choose(self, what: str, *options):
        """Makes a random choice that the summary shows."""
        choice = self.random.choice(options)
        self.choices.append(f"{what} {choice.decode() if isinstance(choice, bytes) else choice}")
        return choice

    def count_for(self, each_bytes: int) -> int:
        """How many things of this size take twice the node's memory."""
        return (2 * self.limit_mib << 20) // each_bytes

    def report_stalled(self, outcome: Outcome, reason: str) -> None:
        self.outcomes[outcome] += 1
        if outcome == Outcome.UNCLEAR:
            self.unclear.append(reason)

    def report(self, outcome: Outcome, reason: str) -> None:
        """A client that sends and reads promptly is owed an error with each refusal."""
        self.report_stalled(Outcome.UNCLEAR if outcome == Outcome.CUT else outcome, reason)

    async def try_connect(self, window_bytes: int) -> Connection | None:
        """Returns a connection on which the node has served a call. At its limit, the node may close a new one."""
        connection = Connection(window_bytes, self._report_admission)
        await asyncio.get_running_loop().create_connection(lambda: connection, *self.address)
        self.resources.callback(connection.drop)
        if await connection.open("KV/Range").finish(SMALL_GET).ended != Outcome.SERVED:
            connection.drop()
            return None
        connection.report = self.report_stalled
        return connection

    def _report_admission(self, outcome: Outcome, reason: str) -> None:
        if outcome != Outcome.SERVED:
            self.report_stalled(outcome, reason)

    async def connect_stalling(self, count: int, window_bytes: int = DEFAULT_WINDOW_BYTES) -> list[Connection]:
        """Returns connections whose calls the node may cut. They read only the window of each reply."""

        async def connect() -> Connection:
            while not (connection := await self.try_connect(window_bytes)):
                await asyncio.sleep(TICK_S)
            return connection

        return await asyncio.gather(*(connect() for _ in range(count)))

    async def connect(self, count: int) -> list[Connection]:
        """Returns connections that read all replies."""
        connections = await self.connect_stalling(count, WINDOW_MAX_BYTES)
        for connection in connections:
            connection.report = self.report
        return connections

    async def connect_paused(self) -> list[Connection]:
        """Returns connections that stop reading either their streams or their sockets."""
        count = self.choose("connections", 1, 8, 48)
        if self.choose("pauses its", "streams", "sockets") == "streams":
            return await self.connect_stalling(count)
        connections = await self.connect_stalling(count, WINDOW_MAX_BYTES)
        for connection in connections:
            connection.transport.pause_reading()
        return connections

    def new_pair(self, size_bytes: int, folder: bytes = b"") -> tuple[bytes, bytes]:
        """A key that no other write has, and a value that differs from those of its neighbours."""
        number = next(self.numbers)
        return b"%b%b%08d" % (self.prefix, folder, number), encoding.noise(size_bytes, number % 7)

    def put(self, connection: Connection, size_bytes: int, folder: bytes = b"") -> Call:
        key, value = self.new_pair(size_bytes, folder)
        call = connection.open("KV/Put").finish(encoding.put(key, value))
        self.model.puts.append((call, {key: value}))
        return call

    def summary(self) -> str:
        outcomes = ", ".join(f"{count} {outcome.value}" for outcome, count in self.outcomes.most_common())
        return f"{', '.join([self.name, *self.choices])}: {outcomes or 'no reply'}"


async def spread(connections: list[Connection], count: int):
    """Yields the connections in turn, so many times in all, and lets other clients run in between."""
    for number in range(count):
        yield connections[number % len(connections)]
        if (number + 1) % TURN_CALLS_COUNT == 0:
            await asyncio.sleep(0)
