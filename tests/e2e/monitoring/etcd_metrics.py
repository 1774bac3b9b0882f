"""Checks the metrics that etcd's dashboard and alerts use against a known load."""

import math
import os
import subprocess
from pathlib import Path

from host import Program
from servers import TIMEOUT_S, Cluster, Prometheus

PUT_COUNT = 10
VALUE_BYTES = 100_000

BUCKETS = {
    "grpc_server_handling_seconds": [0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10],
    "etcd_network_peer_round_trip_time_seconds": [0.0001 * 2**step for step in range(16)],
    "etcd_disk_backend_commit_duration_seconds": [0.001 * 2**step for step in range(14)],
}


def field(number: int, value: bytes) -> bytes:
    """A protobuf field that holds bytes or a message."""
    head, length = [number << 3 | 2], len(value)
    while length > 0x7F:
        head.append(length & 0x7F | 0x80)
        length >>= 7
    return bytes([*head, length]) + value


KEY = field(1, b"key")


class Client:
    """Calls the leader through curl, so that every byte is known."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster, self.address = cluster, cluster.address(cluster.leader())
        self.call_count = self.message_bytes = self.response_bytes = 0

    def command(self, path: str, body: bytes, token: str | None = None) -> list[str]:
        kind = "json" if path.startswith("v3/") else "grpc"
        self.call_count += 1
        file = Path(f"request{self.call_count}")
        file.write_bytes(body if kind == "json" else len(body).to_bytes(5, "big") + body)
        return [
            *("curl", "-sS", "--http2", "--noproxy", "*", "--cacert", "cert.pem"),
            *("-H", f"authorization: Bearer {token or self.cluster.token}"),
            *("-H", f"content-type: application/{kind}", "--data-binary", f"@{file}"),
            f"https://{self.address}/{path}",
        ]

    def call(self, path: str, body: bytes, token: str | None = None) -> None:
        # curl may report an error if a refusal arrives before it has sent the body.
        done = subprocess.run(self.command(path, body, token), check=False, stdout=subprocess.PIPE, timeout=TIMEOUT_S)
        self.message_bytes += len(body)
        self.response_bytes += len(done.stdout)


def handled(method: str, code: str) -> str:
    return f'sum(grpc_server_handled_total{{grpc_method="{method}",grpc_code="{code}"}})'


def open_streams(service: str) -> str:
    labels = f'{{grpc_service="etcdserverpb.{service}",grpc_type="bidi_stream"}}'
    return f"sum(grpc_server_started_total{labels}) - sum(grpc_server_handled_total{labels})"


def check_traffic(client: Client, prometheus: Prometheus) -> None:
    for _ in range(PUT_COUNT):
        client.call("etcdserverpb.KV/Put", KEY + field(2, os.urandom(VALUE_BYTES)))
    client.call("etcdserverpb.KV/Range", KEY)
    client.call("etcdserverpb.KV/RangeStream", KEY)
    client.call("etcdserverpb.Lease/LeaseKeepAlive", b"\x08\x01")
    assert client.response_bytes > 2 * VALUE_BYTES, client.response_bytes
    prometheus.expect(
        "gRPC calls and their bytes are counted exactly",
        f'sum(grpc_server_started_total{{grpc_type="unary"}}) == {PUT_COUNT + 1}',
        f"{handled('Put', 'OK')} == {PUT_COUNT}",
        f"{handled('LeaseKeepAlive', 'OK')} == 1",
        'sum(grpc_server_handled_total{grpc_type="server_stream",grpc_code="OK"}) == 1',
        f'grpc_server_handling_seconds_count{{grpc_method="Put"}} == {PUT_COUNT}',
        # Two timers surround the same puts.
        'sum(grpc_server_handling_seconds_sum{grpc_method="Put"})'
        ' >= sum(aspen_http_request_seconds_sum{route="/etcdserverpb.KV/Put"})',
        f"sum(etcd_network_client_grpc_received_bytes_total) == {client.message_bytes}",
        f"sum(etcd_network_client_grpc_sent_bytes_total) == {client.response_bytes}",
    )
    sent, received = "etcd_network_peer_sent_bytes_total", "etcd_network_peer_received_bytes_total"
    prometheus.expect(
        "the values reach two peers, and each member measures both of its links",
        f"count(sum by (To) ({sent}) > {PUT_COUNT * VALUE_BYTES}) >= 2",
        f"0.8 < sum({received}) / sum({sent}) < 1.2",
        f'count({received}{{From=~"[0-9a-f]+"}} > 0) == 6',
        'count(etcd_network_peer_round_trip_time_seconds_sum{To=~"[0-9a-f]+"} > 0) == 6',
        "count(rate(etcd_network_peer_sent_failures_total[5s]) == 0) == 6",
    )


def check_endings(client: Client, prometheus: Prometheus) -> None:
    client.call("etcdserverpb.KV/Invented", b"")
    client.call("etcdserverpb.KV/Put", b"")
    client.call("etcdserverpb.KV/Put", KEY, token="wrong")
    client.call("v3/kv/range", b'{"key": "a2V5"}')
    client.call("v3/kv/range", b'{"key": "a2V5", "revision": 1000000}')
    watches = {"etcdserverpb.Watch/Watch": field(1, KEY), "v3/watch": b'{"create_request": {"key": "a2V5"}}'}
    watchers = [Program("watch", client.command(path, body)) for path, body in watches.items()]
    prometheus.expect("open streams are counted", f"{open_streams('Watch')} == 2")
    for watcher in watchers:
        watcher.crash()
    prometheus.expect(
        "refused and cancelled calls are handled with their codes",
        "sum(grpc_server_started_total) == sum(grpc_server_handled_total)",
        f"{handled('Watch', 'Canceled')} == 2",
        f"{handled('Put', 'InvalidArgument')} == 1",
        f"{handled('Put', 'Unauthenticated')} == 1",
        f"{handled('Range', 'OK')} == 2",
        f"{handled('Range', 'OutOfRange')} == 1",
        'absent({grpc_method="Invented"})',
    )


def check_etcd_metrics(cluster: Cluster, prometheus: Prometheus) -> None:
    prometheus.expect(
        "etcd's panels have data before the first call",
        f"{open_streams('Watch')} == 0",
        f"{open_streams('Lease')} == 0",
        f"{handled('Range', 'Unavailable')} == 0",
    )
    client = Client(cluster)
    check_traffic(client, prometheus)
    check_endings(client, prometheus)
    prometheus.expect(
        "the quota and the commits describe the disk",
        "count(etcd_server_quota_backend_bytes"
        " == etcd_mvcc_db_total_size_in_bytes + aspen_disk_free_bytes - aspen_disk_reserve_bytes) == 3",
        "count(etcd_disk_backend_commit_duration_seconds_count"
        ' == ignoring (file) aspen_storage_fsync_seconds_count{file="state"} > 0) == 3',
    )
    for name, expected in BUCKETS.items():
        bounds = sorted({float(labels["le"]) for labels in prometheus.labels(f"{name}_bucket")})
        assert bounds == [*expected, math.inf], f"{name} has the buckets {bounds}"
