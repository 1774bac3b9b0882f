"""The client that loads and checks the data. It retries, because a member may still be busy with abandoned calls."""

import grpc
from cluster import Cluster

from etcd_grpc import TRANSIENT, Client
from host import wait_for


class Inspector(Client):
    def __init__(self, cluster: Cluster, member: int):
        super().__init__(cluster.address(member))
        self.cluster = cluster

    def __enter__(self) -> "Inspector":
        return self

    def __exit__(self, *_: object) -> None:
        self.channel.close()

    def call_undecoded(self, name: str, **fields) -> bytes:
        return wait_for(f"a reply to {name}", lambda: self._attempt(name, fields), ignoring=grpc.RpcError)

    def _attempt(self, name: str, fields: dict) -> bytes:
        try:
            return super().call_undecoded(name, **fields)
        except grpc.RpcError as error:
            self.cluster.assert_running()
            assert error.code() in {*TRANSIENT, grpc.StatusCode.RESOURCE_EXHAUSTED}, f"{name}: {error.details()}"
            raise
