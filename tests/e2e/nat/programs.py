"""The programs that use the tunnel. Each creates named objects, lists them, and keeps one watch open.

`create` returns the revision of an acknowledged write, or None. `listed` and `watched` return (revision, name) pairs.
"""

import base64
import json

from api_server import URL, ApiServer
from host import Host, wait_for

TUNNEL = "127.0.0.1:2379"


def pair_of_key(kv: dict) -> tuple[int, str]:
    return kv["mod_revision"], base64.b64decode(kv["key"]).decode().rpartition("/")[2]


def stored(host: Host, endpoint: str, prefix: str) -> list[tuple[int, str]]:
    answer = host.run(f"etcdctl --endpoints {endpoint} --command-timeout 60s -w json get --prefix {prefix}")
    return sorted(map(pair_of_key, json.loads(answer).get("kvs", [])))


class Etcdctl:
    name = "etcdctl"
    prefix = "nat/"
    command = f"etcdctl --endpoints {TUNNEL} -w json"

    def __init__(self, host: Host):
        self.host = host
        self.watch = host.start("etcdctl-watch", f"{self.command} watch --rev 1 --prefix {self.prefix}")

    def create(self, name: str) -> int | None:
        done = self.host.attempt(f"{self.command} put {self.prefix}{name} value")
        return json.loads(done.stdout)["header"]["revision"] if done.returncode == 0 else None

    def listed(self) -> list[tuple[int, str]]:
        return stored(self.host, TUNNEL, self.prefix)

    def watched(self) -> list[tuple[int, str]]:
        return [pair_of_key(event["kv"]) for line in self.watch.lines() for event in json.loads(line)["Events"]]


def pair_of_object(item: dict) -> tuple[int, str]:
    assert item.get("kind") != "Status", f"the API server sent an error: {item}"
    return int(item["metadata"]["resourceVersion"]), item["metadata"]["name"]


class Kubernetes:
    name = "kube-apiserver"
    prefix = "/registry/configmaps/default/"
    objects = "/api/v1/namespaces/default/configmaps"

    def __init__(self, host: Host):
        self.server = ApiServer(host, f"--etcd-servers http://{TUNNEL}")
        watch = f"{URL}{self.objects}?watch=true&resourceVersion={self._list()['metadata']['resourceVersion']}"
        self.watch = host.start("kube-watch", f"curl -fsS --no-buffer --cacert kube.pem --header @headers {watch}")

    def _list(self) -> dict:
        return json.loads(wait_for("a list from the API server", lambda: self.server.request(self.objects)))

    def create(self, name: str) -> int | None:
        answer = self.server.request(self.objects, {"metadata": {"name": name}})
        return pair_of_object(json.loads(answer))[0] if answer else None

    def listed(self) -> list[tuple[int, str]]:
        return sorted(map(pair_of_object, self._list()["items"]))

    def watched(self) -> list[tuple[int, str]]:
        return [pair_of_object(json.loads(line)["object"]) for line in self.watch.lines()]
