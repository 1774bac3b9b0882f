"""A client of etcd's gRPC API that is fast enough for gigabytes. Requests and replies may be left as bytes."""

import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import grpc
from google.protobuf import descriptor_pb2, message_factory

from host import PATIENCE_S

DESCRIPTORS = Path(__file__).resolve().parents[3] / "src/model/messages/descriptors.bin"
MESSAGES = message_factory.GetMessages(descriptor_pb2.FileDescriptorSet.FromString(DESCRIPTORS.read_bytes()).file)

# The request and the response of each method are NAMERequest and NAMEResponse.
SERVICES = {
    "Range": "KV",
    "Put": "KV",
    "DeleteRange": "KV",
    "Txn": "KV",
    "LeaseGrant": "Lease",
    "LeaseRevoke": "Lease",
    "LeaseLeases": "Lease",
    "HashKV": "Maintenance",
}
CHANNEL_OPTIONS = [
    ("grpc.max_receive_message_length", -1),
    # Each client has a connection of its own, and soon finds a member that has restarted.
    ("grpc.use_local_subchannel_pool", 1),
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.max_reconnect_backoff_ms", 500),
]
# After these errors a write may or may not have been applied. etcd reports some timeouts as UNKNOWN.
TRANSIENT = {
    grpc.StatusCode.UNAVAILABLE,
    grpc.StatusCode.DEADLINE_EXCEEDED,
    grpc.StatusCode.CANCELLED,
    grpc.StatusCode.UNKNOWN,
}
RETRY_PAUSE_S = 0.05
# The limit of a call that moves gigabytes.
LONG_CALL_TIMEOUT_S = 900
# Both are within etcd's default limits for a transaction.
FILL_BATCH_COUNT = 128
FILL_BATCH_BYTES = 1_000_000
FILL_WRITERS_COUNT = 8
# `fill` replaces these bytes by a number of as many digits.
NUMBER = b"90817263"


def message(name: str, **fields: Any) -> Any:
    return MESSAGES[f"etcdserverpb.{name}"](**fields)


def decode(name: str, data: bytes) -> Any:
    return MESSAGES[f"etcdserverpb.{name}"].FromString(data)


def prefix(key: bytes) -> dict[str, bytes]:
    return {"key": key, "range_end": key[:-1] + bytes([key[-1] + 1])}


def numbered(template: bytes, number: int) -> bytes:
    return template.replace(NUMBER, b"%08d" % number)


def kubernetes_update(key: bytes, value: bytes, mod_revision: int) -> dict[str, Any]:
    """The fields of the transaction by which an API server updates an object."""
    return {
        "compare": [{"key": key, "target": "MOD", "mod_revision": mod_revision}],
        "success": [{"request_put": {"key": key, "value": value}}],
        "failure": [{"request_range": {"key": key}}],
    }


def retried(call: Callable[[], Any]) -> Any:
    """Repeats an idempotent call after transient errors."""
    until = time.monotonic() + PATIENCE_S
    while True:
        try:
            return call()
        except grpc.RpcError as error:
            if error.code() not in TRANSIENT or time.monotonic() > until:
                raise
        time.sleep(RETRY_PAUSE_S)


class Client:
    def __init__(self, address: str, timeout_s: float = PATIENCE_S):
        self.channel = grpc.insecure_channel(address, CHANNEL_OPTIONS)
        self.timeout_s = timeout_s

    def connect(self) -> "Client":
        grpc.channel_ready_future(self.channel).result(PATIENCE_S)
        return self

    def method(self, name: str) -> Any:
        """A method that takes and returns bytes."""
        return self.channel.unary_unary(f"/etcdserverpb.{SERVICES[name]}/{name}")

    def call_undecoded(self, name: str, **fields: Any) -> bytes:
        return self.method(name)(message(f"{name}Request", **fields).SerializeToString(), self.timeout_s)

    def call(self, name: str, **fields: Any) -> Any:
        return decode(f"{name}Response", self.call_undecoded(name, **fields))

    def call_retried(self, name: str, **fields: Any) -> Any:
        return retried(lambda: self.call(name, **fields))

    def count(self, start: bytes) -> int:
        return self.call_retried("Range", **prefix(start), count_only=True).count

    def revision(self) -> int:
        return self.call_retried("Range", key=b"\0").header.revision

    def renew(self, lease: int) -> int:
        """Returns the lease's new TTL."""
        request = message("LeaseKeepAliveRequest", ID=lease).SerializeToString()
        replies = self.channel.stream_stream("/etcdserverpb.Lease/LeaseKeepAlive")(iter([request]), self.timeout_s)
        return decode("LeaseKeepAliveResponse", next(replies)).TTL

    def watch(self, **fields: Any) -> Iterator[Any]:
        """Returns the responses of a watch, of which the first confirms its creation."""
        request = message("WatchRequest", create_request=fields).SerializeToString()
        for data in self.channel.stream_stream("/etcdserverpb.Watch/Watch")(iter([request]), LONG_CALL_TIMEOUT_S):
            response = decode("WatchResponse", data)
            assert not response.canceled, f"the watch was canceled: {response}"
            yield response

    def fill(self, key: bytes, value: bytes, count: int, lease: int = 0) -> None:
        """Puts `count` keys, in whose key and value NUMBER is replaced by 0, 1, 2 and so on."""
        put = message("TxnRequest", success=[{"request_put": {"key": key, "value": value, "lease": lease}}])
        # Encoded messages that are concatenated decode as one, with the repeated fields of all.
        parts = put.SerializeToString().split(NUMBER)
        step = max(1, min(FILL_BATCH_COUNT, FILL_BATCH_BYTES // put.ByteSize()))
        txn = self.method("Txn")

        def write(first: int) -> None:
            request = b"".join((b"%08d" % number).join(parts) for number in range(first, min(first + step, count)))
            retried(lambda: txn(request, self.timeout_s))

        with ThreadPoolExecutor(FILL_WRITERS_COUNT) as writers:
            list(writers.map(write, range(0, count, step)))
