"""The well-behaved client, which renews a lease, and puts, gets and watches small keys on one connection.

It never retries. It has a process of its own, so that it does not wait for the misbehaving clients' event loop.
"""

import asyncio
import json
import signal
import sys
import time

import grpc
from model import WRITTEN, Model

from etcd_grpc import decode, message, prefix
from host import PATIENCE_S, Program, wait_for

KEYS = WRITTEN + b"bystander/"
LEASE = 3
# The lease must outlast the checks of the data, during which it is not renewed.
LEASE_TTL_S = 3600
PAUSE_S = 0.05
# The node answers or fails each request within 35 s.
TIMEOUT_S = 40


def key_of(number: int) -> bytes:
    return b"%b%08d" % (KEYS, number)


class Bystander(Program):
    def __init__(self, address: str):
        """Returns once the client's streams are open."""
        super().__init__("bystander", [sys.executable, "-Bu", __file__, address])
        wait_for("the well-behaved client to connect", lambda: self.lines() or self.assert_running())

    def finish(self, model: Model) -> tuple[dict[str, float], list[str]]:
        """Adds the client's writes to the model. Returns its longest wait for each kind of request, and its errors."""
        self.terminate()
        assert self.wait(PATIENCE_S) == 0, self.log.read_text()
        puts_count, waits_s, errors = json.loads(self.lines()[-1])
        model.certain_pairs |= {key_of(number): key_of(number) for number in range(puts_count)}
        model.certain_leases.add(LEASE)
        return waits_s, errors


class Session:
    def __init__(self, channel: grpc.aio.Channel):
        self.channel = channel
        self.renewals = channel.stream_stream("/etcdserverpb.Lease/LeaseKeepAlive")()
        self.watch = channel.stream_stream("/etcdserverpb.Watch/Watch")()
        self.puts_count, self.waits_s, self.errors = 0, {}, []
        self.stopped = asyncio.Event()

    async def reply(self, name: str, pending):
        began = time.monotonic()
        try:
            data = await asyncio.wait_for(pending, TIMEOUT_S)
        except grpc.aio.AioRpcError as error:
            raise AssertionError(f"{name} failed with {error.code().name}: {error.details()}") from error
        except TimeoutError as error:
            raise AssertionError(f"{name} had no reply in {TIMEOUT_S} s") from error
        finally:
            self.waits_s[name] = max(self.waits_s.get(name, 0), time.monotonic() - began)
        assert data is not grpc.aio.EOF, f"the stream of {name} has ended"
        return decode(f"{name}Response", data)

    async def call(self, service: str, name: str, **fields):
        method = self.channel.unary_unary(f"/etcdserverpb.{service}/{name}")
        return await self.reply(name, method(message(f"{name}Request", **fields).SerializeToString()))

    async def exchange(self, stream, name: str, **fields):
        async def write_and_read():
            if not stream.done():
                await stream.write(message(f"{name}Request", **fields).SerializeToString())
            return await stream.read()

        return await self.reply(name, write_and_read())

    async def renew(self) -> None:
        assert (await self.exchange(self.renewals, "LeaseKeepAlive", ID=LEASE)).TTL == LEASE_TTL_S, "the lease is lost"

    async def put_and_await_event(self) -> None:
        key = key_of(self.puts_count)
        revision = (await self.call("KV", "Put", key=key, value=key)).header.revision
        self.puts_count += 1
        reply = await self.reply("Watch", self.watch.read())
        events = [(event.kv.key, event.kv.value, event.kv.mod_revision) for event in reply.events]
        assert events == [(key, key, revision)], f"the watch sent {reply} instead of the event of {key}"

    async def get(self) -> None:
        key = key_of(self.puts_count - 1)
        values = [pair.value for pair in (await self.call("KV", "Range", key=key)).kvs]
        assert values == [key], f"a get of {key} returned {values}"

    async def repeat(self, step) -> None:
        try:
            while not self.stopped.is_set():
                await asyncio.sleep(PAUSE_S)
                await step()
        except AssertionError as error:
            self.errors.append(str(error))


async def main(address: str) -> None:
    async with grpc.aio.insecure_channel(address, [("grpc.enable_retries", 0)]) as channel:
        session = Session(channel)
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, session.stopped.set)
        await session.call("Lease", "LeaseGrant", ID=LEASE, TTL=LEASE_TTL_S)
        assert (await session.exchange(session.watch, "Watch", create_request=prefix(KEYS))).created
        steps = session.renew, session.put_and_await_event, session.get
        for step in steps:
            await step()
        session.waits_s.clear()
        print("connected")
        await asyncio.gather(*map(session.repeat, steps))
        print(json.dumps([session.puts_count, session.waits_s, session.errors]))


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1]))
