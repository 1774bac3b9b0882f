"""What clients do to a member in a year. They use each key, lease, session and address once, and leave nothing."""

import itertools
import json
import os
import socket
import struct
import threading
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from pathlib import Path

import grpc

from cluster import CLIENT_PORT, Member, b64, eventually, request
from etcd_grpc import CHANNEL_OPTIONS, NUMBER, Client, decode, message, prefix, retried
from host import PATIENCE_S, wait_for
from lan import CLIENT_ADDRESSES

VISITS_COUNT = 60
LOGINS_COUNT = 3
WATCHES_COUNT = 250
LEASES_COUNT = 100
LEASE_TTL_S = 3
QUEUES_COUNT = 5
QUEUE_KEYS_COUNT = 500
UPDATES_COUNT = 300
UPDATE_BYTES = 4000
# The log keeps 5,000 entries. With these writes it has as many after two years.
FIRST_UPDATES_COUNT = 3000
# Concurrent writes share syncs and wake-ups, and take a fraction of the CPU time.
CONCURRENT_COUNT = 32
WATCH = "/etcdserverpb.Watch/Watch"
NUMBERS = itertools.count(1)


def repeat(action, count: int) -> None:
    """Gives each call a number that no other call has had."""
    with ThreadPoolExecutor(CONCURRENT_COUNT) as pool:
        list(pool.map(action, itertools.islice(NUMBERS, count)))


def watch_request(**fields) -> bytes:
    return message("WatchRequest", **fields).SerializeToString()


class SecuredClient(Client):
    def __init__(self, member: Member):
        credentials = grpc.composite_channel_credentials(
            grpc.ssl_channel_credentials(Path("ca.pem").read_bytes()),
            grpc.access_token_call_credentials(member.cluster.token),
        )
        options = [*CHANNEL_OPTIONS, ("grpc.ssl_target_name_override", "localhost")]
        self.channel = grpc.secure_channel(f"{member.machine.address}:{CLIENT_PORT}", credentials, options)
        self.timeout_s = PATIENCE_S


class Clients:
    """They keep one connection for all years, so that a leak shows even if the connection's end would free it."""

    def __init__(self, member: Member):
        self.member = member
        self.token = member.cluster.token
        self.etcd = SecuredClient(member)

    def fill_log(self) -> None:
        repeat(partial(self.update, UPDATE_BYTES // 2), FIRST_UPDATES_COUNT)

    def spend_year(self) -> None:
        for _ in range(LOGINS_COUNT):
            eventually("a login", self.log_in)
        repeat(self.use_lease, LEASES_COUNT)
        # Concurrent visits that retry their TLS handshakes would starve a member on a busy machine.
        for number in itertools.islice(NUMBERS, VISITS_COUNT):
            eventually("a visit", partial(self.visit, number))
        repeat(lambda number: retried(partial(self.watch, number)), WATCHES_COUNT)
        repeat(self.use_queue, QUEUES_COUNT)
        repeat(partial(self.update, UPDATE_BYTES), UPDATES_COUNT)
        eventually("all leases to end", lambda: not self.etcd.call_retried("LeaseLeases").leases)
        assert not self.etcd.count(b"leased/"), "keys have outlived their leases"

    def log_in(self) -> str:
        with closing(self.member.connect()) as connection:
            login = {"name": "root", "password": self.member.cluster.password}
            token = json.loads(request(connection, None, "/v3/auth/authenticate", login))["token"]
            return request(connection, token, "/v3/kv/range", {"key": b64("any")})

    def visit(self, number: int) -> bool:
        """Connects from a new address, writes in a new session, and resets the connection in a watch or a write."""
        with closing(self.member.connect(str(CLIENT_ADDRESSES[number]))) as connection:
            since = json.loads(request(connection, self.token, "/health"))["revision"]
            session = {"id": str(uuid.uuid4()), "sequence": 1, "since": since}
            request(connection, self.token, "/write", {"put": {"key": "visit", "value": "v"}, "session": session})
            connection.sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            headers = {"authorization": f"Bearer {self.token}", "content-type": "application/json"}
            if number % 2:
                connection.request("GET", f"/watch?key=watched/{number}", headers=headers)
                return connection.getresponse().status == 200
            connection.request("POST", "/write", headers=headers | {"content-length": "4096", "expect": "100-continue"})
            return connection.sock.recv(100).startswith(b"HTTP/1.1 100")

    def watch(self, number: int) -> None:
        """Cancels every second watch before it resets the stream."""
        requests = [watch_request(create_request={"key": b"watched/%d" % number, "watch_id": number})]
        if number % 2:
            requests.append(watch_request(cancel_request={"watch_id": number}))
        call = self.etcd.channel.stream_stream(WATCH)(iter(requests), PATIENCE_S)
        responses = [decode("WatchResponse", next(call)) for _ in requests]
        call.cancel()
        assert responses[0].created and not responses[0].canceled, responses

    def use_lease(self, number: int) -> None:
        """Revokes every second lease, and lets the others expire."""
        lease = self.etcd.call_retried("LeaseGrant", TTL=LEASE_TTL_S).ID
        try:
            self.etcd.call_retried("Put", key=b"leased/%d" % number, lease=lease)
            retried(lambda: self.etcd.renew(lease))
            if number % 2:
                self.etcd.call_retried("LeaseRevoke", ID=lease)
        except grpc.RpcError as error:
            # On a busy machine the lease may have expired already.
            if error.code() != grpc.StatusCode.NOT_FOUND:
                raise

    def use_queue(self, number: int) -> None:
        start = b"queue/%08d/" % number
        self.etcd.fill(start + NUMBER, b"job", QUEUE_KEYS_COUNT)
        assert self.etcd.count(b"queue/") >= QUEUE_KEYS_COUNT
        self.etcd.call_retried("DeleteRange", **prefix(start))

    def update(self, size_bytes: int, number: int) -> None:
        self.etcd.call_retried("Put", key=b"updated/%d" % (number % 10), value=os.urandom(size_bytes))


class LongWatch(threading.Thread):
    """Watches the keys of writes.py on one stream for all years."""

    def __init__(self, member: Member):
        super().__init__(daemon=True)
        self.cluster = member.cluster
        self.events: list = []
        self.client = SecuredClient(member)
        self.call = self.client.channel.stream_stream(WATCH)(iter([watch_request(create_request=prefix(b"kept/"))]))
        next(self.call)
        self.start()

    def run(self) -> None:
        try:
            for data in self.call:
                self.events.extend(decode("WatchResponse", data).events)
        except grpc.RpcError:
            if not self.call.cancelled():
                raise

    def verify(self) -> None:
        def has_seen_all() -> bool:
            return self.cluster.acknowledged.keys() <= {b64(event.kv.key.decode()) for event in self.events}

        wait_for("the watch to see all acknowledged writes", has_seen_all)
        self.call.cancel()
        revisions = [event.kv.mod_revision for event in self.events]
        assert revisions == sorted(set(revisions)), f"the watch saw the revisions {revisions}"
