"""The actions of clients. Each goes to a random voter, and all of them write to a bounded set of keys."""

import json
import os
import queue
import random
import socket
import struct
from collections.abc import Iterator
from contextlib import closing, contextmanager
from http.client import HTTPConnection

from etcd_grpc import Client, decode, kubernetes_update, message, prefix
from history import change
from stores import Aspen

# It is longer than any of the node's own timeouts.
TIMEOUT_S = 60
OBJECTS = b"/registry/pods/"
VALUE_BYTES = (2 * 1024, 6 * 1024)
DELETE_SHARE = 0.05
PAGE_COUNT = 100
SMALL_KEYS_COUNT = 50
LEASE_TTL_S = 15
WATCH = "/etcdserverpb.Watch/Watch"
# HTTP/2's frame types and flags (RFC 9113).
DATA, HEADERS, SETTINGS, END_HEADERS = 0, 1, 4, 4


def frame(kind: int, flags: int, stream: int, payload: bytes) -> bytes:
    return len(payload).to_bytes(3) + struct.pack(">BBI", kind, flags, stream) + payload


def watch_request(**fields) -> bytes:
    return message("WatchRequest", **fields).SerializeToString()


class Clients:
    def __init__(self, cluster: Aspen, keys_count: int):
        self.addresses = [cluster.address(member) for member in cluster.members]
        self.connected = [Client(address, TIMEOUT_S) for address in self.addresses]
        self.mod_revisions = {OBJECTS + b"%06d" % number: 0 for number in range(keys_count)}
        self.keys = list(self.mod_revisions)
        # The revision and the checksum of each acknowledged write.
        self.acknowledged: list[tuple[int, int]] = []

    def any(self) -> Client:
        return random.choice(self.connected)

    def write_objects(self, count: int) -> None:
        """Creates, updates or deletes objects at once, each with a transaction of its own, as an API server does."""
        txn, calls = self.any().method("Txn"), []
        for key in random.sample(self.keys, count):
            known, value = self.mod_revisions[key], os.urandom(random.randint(*VALUE_BYTES))
            fields = kubernetes_update(key, value, known)
            if known and random.random() < DELETE_SHARE:
                value, fields["success"] = None, [{"request_delete_range": {"key": key}}]
            calls.append((key, value, txn.future(message("TxnRequest", **fields).SerializeToString(), TIMEOUT_S)))
        for key, value, call in calls:
            if not call.exception():
                self._record(key, value, decode("TxnResponse", call.result()))
        for *_, call in calls:
            call.result()

    def _record(self, key: bytes, value: bytes | None, reply) -> None:
        if reply.succeeded:
            self.acknowledged.append((reply.header.revision, change(key, value)))
            self.mod_revisions[key] = reply.header.revision if value else 0
        else:
            # An earlier write failed, and was applied all the same.
            found = reply.responses[0].response_range.kvs
            self.mod_revisions[key] = found[0].mod_revision if found else 0

    def put_small(self, client: Client, start: bytes = b"small/", lease: int = 0) -> None:
        key, value = start + b"%d" % random.randrange(SMALL_KEYS_COUNT), os.urandom(16)
        reply = client.call("Put", key=key, value=value, lease=lease)
        self.acknowledged.append((reply.header.revision, change(key, value)))

    def get(self) -> None:
        self.any().call_undecoded("Range", key=random.choice(self.keys))

    def list_objects(self) -> None:
        client, fields = self.any(), prefix(OBJECTS)
        while (page := client.call("Range", **fields, limit=PAGE_COUNT)).more:
            fields["key"] = page.kvs[-1].key + b"\0"
            fields.setdefault("revision", page.header.revision)

    def abandon_lease(self) -> int:
        client = self.any()
        lease = client.call("LeaseGrant", TTL=LEASE_TTL_S).ID
        self.put_small(client, b"leased/", lease)
        self.any().renew(lease)
        return lease

    def revoke_lease(self) -> None:
        self.any().call("LeaseRevoke", ID=self.abandon_lease())

    def cancel_watch(self) -> None:
        """Cancels a watch after its first event, and then its stream. The connection stays."""
        requests: queue.SimpleQueue[bytes | None] = queue.SimpleQueue()
        requests.put(watch_request(create_request={**prefix(OBJECTS), "prev_kv": True}))
        call = self.any().channel.stream_stream(WATCH)(iter(requests.get, None), TIMEOUT_S)
        try:
            responses = (decode("WatchResponse", data) for data in call)
            watch_id = next(response for response in responses if response.events).watch_id
            requests.put(watch_request(cancel_request={"watch_id": watch_id}))
            next(response for response in responses if response.canceled)
        finally:
            requests.put(None)
            call.cancel()

    def visit_by_grpc(self) -> None:
        """Connects, writes, and disconnects with an open watch."""
        client = Client(random.choice(self.addresses), TIMEOUT_S)
        with client.channel:
            call = client.channel.stream_stream(WATCH)(iter([watch_request(create_request=prefix(OBJECTS))]), TIMEOUT_S)
            next(call)
            self.put_small(client)

    def visit_by_http(self) -> None:
        key, value = f"http/{random.randrange(SMALL_KEYS_COUNT)}", os.urandom(16).hex()
        with self._http() as post:
            revision = post("/write", {"put": {"key": key, "value": value}})["revision"]
            self.acknowledged.append((revision, change(key.encode(), value.encode())))
            post("/read", {"get": {"key": key}})

    def compact(self, revision: int) -> None:
        with self._http() as post:
            post("/write", {"compact": {"revision": revision}})

    def reset_grpc_watch(self) -> None:
        """gRPC's library cancels its calls before it disconnects, so this client writes the frames itself."""
        fields = {":method": "POST", ":scheme": "http", ":path": WATCH, ":authority": "localhost"}
        fields |= {"content-type": "application/grpc", "te": "trailers"}
        # HPACK's literal fields: a zero, then the name and the value, each after its length.
        head = "".join(f"\0{chr(len(name))}{name}{chr(len(value))}{value}" for name, value in fields.items())
        request = watch_request(create_request=prefix(OBJECTS))
        with self._reset_after(
            b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
            + frame(SETTINGS, 0, 0, b"")
            + frame(HEADERS, END_HEADERS, 1, head.encode())
            + frame(DATA, 0, 1, struct.pack(">BI", 0, len(request)) + request)
        ) as replies:
            while (header := replies.read(9))[3] != DATA:
                replies.read(int.from_bytes(header[:3]))

    def reset_http_watch(self) -> None:
        with self._reset_after(b"GET /watch?encoding=base64 HTTP/1.1\r\nhost: localhost\r\n\r\n") as replies:
            next(line for line in replies if line.startswith(b"data:"))

    def reset_http_write(self) -> None:
        """Disconnects while the node waits for the body."""
        head = b"POST /write HTTP/1.1\r\nhost: localhost\r\ncontent-type: application/json\r\ncontent-length: 4096\r\n"
        with self._reset_after(head + b"expect: 100-continue\r\n\r\n") as replies:
            status = replies.readline()
            assert status.startswith(b"HTTP/1.1 100"), status

    @contextmanager
    def _http(self) -> Iterator:
        """A function that posts JSON on one new connection."""

        def post(path: str, body: dict) -> dict:
            connection.request("POST", path, json.dumps(body).encode(), {"content-type": "application/json"})
            reply = json.load(connection.getresponse())
            assert "error" not in reply, reply["error"]["message"]
            return reply

        with closing(HTTPConnection(random.choice(self.addresses), timeout=TIMEOUT_S)) as connection:
            yield post

    @contextmanager
    def _reset_after(self, request: bytes) -> Iterator:
        """The replies on a new connection, which ends with a TCP reset."""
        host, _, port = random.choice(self.addresses).partition(":")
        with socket.create_connection((host, int(port)), TIMEOUT_S) as connection, connection.makefile("rb") as replies:
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            connection.sendall(request)
            yield replies
