"""The programs that use the tunnel. Each creates named objects, lists them, and keeps one watch open.

`create` returns the revision of an acknowledged write, or None. `listed` and `watched` return (revision, name) pairs.
"""

import base64
import json
import secrets
import shlex
import ssl
from http.client import HTTPException
from pathlib import Path
from urllib.request import Request, urlopen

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
    url = "https://127.0.0.1:6443"
    objects = "/api/v1/namespaces/default/configmaps"

    def __init__(self, host: Host, program: str):
        token = secrets.token_hex()
        self.headers = {"authorization": f"Bearer {token}", "content-type": "application/json"}
        Path("tokens.csv").write_text(f"{token},admin,1,system:masters\n")
        Path("headers").write_text(f"authorization: Bearer {token}\n")
        host.run(
            "openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=kubernetes -addext subjectAltName=IP:127.0.0.1"
            " -keyout kube.key -out kube.pem"
        )
        self.tls = ssl.create_default_context(cafile="kube.pem")
        self.server = host.start(
            self.name,
            f"{shlex.quote(program)} --etcd-servers http://{TUNNEL} --token-auth-file tokens.csv"
            " --tls-cert-file kube.pem --tls-private-key-file kube.key --service-cluster-ip-range 10.96.0.0/24"
            f" --service-account-issuer {self.url} --service-account-key-file kube.key"
            " --service-account-signing-key-file kube.key",
        )
        wait_for("the API server to be ready", lambda: self._request("/readyz"))
        watch = f"{self.url}{self.objects}?watch=true&resourceVersion={self._list()['metadata']['resourceVersion']}"
        self.watch = host.start("kube-watch", f"curl -fsS --no-buffer --cacert kube.pem --header @headers {watch}")

    def _request(self, path: str, body: bytes | None = None) -> bytes | None:
        self.server.assert_running()
        try:
            with urlopen(Request(self.url + path, body, self.headers), timeout=30, context=self.tls) as answer:
                return answer.read()
        except (OSError, HTTPException):
            return None

    def _list(self) -> dict:
        return json.loads(wait_for("a list from the API server", lambda: self._request(self.objects)))

    def create(self, name: str) -> int | None:
        answer = self._request(self.objects, json.dumps({"metadata": {"name": name}}).encode())
        return pair_of_object(json.loads(answer))[0] if answer else None

    def listed(self) -> list[tuple[int, str]]:
        return sorted(map(pair_of_object, self._list()["items"]))

    def watched(self) -> list[tuple[int, str]]:
        return [pair_of_object(json.loads(line)["object"]) for line in self.watch.lines()]
