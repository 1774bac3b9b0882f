"""The scenario of tests/e2e/kubernetes-at-size/run.sh.

The first API server creates one object of each kind, which is then cloned in the store, because that takes a fraction
of the CPU time. Later API servers find these objects, and nothing else of their predecessor.
"""

import argparse
import base64
import json
import os
import random
import statistics
import time
from dataclasses import dataclass
from typing import Any
from urllib.parse import quote

from api_server import ApiServer
from etcd_grpc import NUMBER, Client, numbered, prefix
from host import PATIENCE_S, Host, wait_for
from scenario import note, phase, run
from stores import Etcd, MeasuredAspen, Store
from updaters import UPDATERS_COUNT, Ledger, Updaters

LIST_PAGE_BYTES = 30_000_000


@dataclass(frozen=True)
class Kind:
    """Objects of one resource and size, in a namespace of their own."""

    resource: str
    namespace: str
    count: int
    data_bytes: int

    @property
    def path(self) -> str:
        return f"/api/v1/namespaces/{self.namespace}/{self.resource}"

    @property
    def key_prefix(self) -> bytes:
        return f"/registry/{self.resource}/{self.namespace}/".encode()

    def names(self) -> list[str]:
        return [numbered(b"object-" + NUMBER, number).decode() for number in range(self.count)]

    def data(self) -> dict[str, str]:
        """The API takes the data of a Secret in base64, and that of a ConfigMap as text."""
        text = base64.b64encode(random.Random(self.namespace).randbytes(self.data_bytes)).decode()
        return {"data": text if self.resource == "secrets" else text[: self.data_bytes]}


@dataclass(frozen=True)
class Size:
    secrets: Kind
    updated: Kind
    others: tuple[Kind, ...]
    # Every updater makes so many updates before the leader is killed, again afterwards, and again at the end.
    updates_each: int
    ready_timeout_s: float

    @property
    def kinds(self) -> tuple[Kind, ...]:
        return (self.secrets, self.updated, *self.others)


SIZES = {
    "full": Size(
        Kind("secrets", "large", 300, 900_000),
        Kind("configmaps", "small", 50_000, 6_000),
        (Kind("configmaps", "medium", 5_040, 100_000),),
        updates_each=10,
        ready_timeout_s=3 * PATIENCE_S,
    ),
    # The API server reads all Secrets as one page, which has 64 MiB.
    "small": Size(
        Kind("secrets", "large", 75, 900_000),
        Kind("configmaps", "small", 1_000, 6_000),
        (),
        updates_each=1,
        ready_timeout_s=PATIENCE_S,
    ),
}


@dataclass(frozen=True)
class Result:
    ready_s: list[float]
    cached_s: list[float]
    peak_memory_mb: int


def create(server: ApiServer, path: str, name: str, **fields: Any) -> None:
    """Tries until the object exists. An attempt that failed may have created it."""
    created = {"metadata": {"name": name}, **fields}
    wait_for(name, lambda: server.request(path, created) or server.request(f"{path}/{name}"))


def load(store: Store, server: ApiServer, size: Size) -> None:
    """Leaves the API server stopped, and the store with the objects of `size`."""
    name = f"object-{NUMBER.decode()}"
    for kind in size.kinds:
        create(server, "/api/v1/namespaces", kind.namespace)
        create(server, kind.path, name, data=kind.data())
    server.program.crash()
    client = Client(store.address(store.leader()))
    for kind in size.kinds:
        key = kind.key_prefix + name.encode()
        template = client.call_retried("Range", key=key).kvs[0].value
        # The name and the UID of each clone have its number.
        uid = template.partition(kind.namespace.encode())[2].partition(b"*$")[2][:36]
        assert uid.count(b"-") == 4, f"no UID found in {template[:200]!r}"
        client.call_retried("DeleteRange", key=key)
        client.fill(key, template.replace(uid, NUMBER + uid[len(NUMBER) :]), kind.count)


def delete_system_objects(store: Store, size: Size) -> None:
    """An API server cannot read all that a much older or newer one has stored for itself."""
    client = Client(store.address(store.leader()))
    kept = [kind.key_prefix for kind in size.kinds]
    kept += [f"/registry/namespaces/{kind.namespace}".encode() for kind in size.kinds]
    start = b"\0"
    for key in sorted(kept):
        client.call_retried("DeleteRange", key=start, range_end=key)
        start = prefix(key)["range_end"]
    client.call_retried("DeleteRange", key=start, range_end=b"\0")


def await_caches(server: ApiServer, size: Size) -> None:
    """/readyz waits for the cache of Secrets, but not for that of ConfigMaps. Only a filled cache answers this list."""
    for kind in size.kinds:
        path = f"{kind.path}?resourceVersion=1&resourceVersionMatch=NotOlderThan&labelSelector=absent"
        wait_for(f"the cache of {kind.resource}", lambda path=path: server.request(path), size.ready_timeout_s)


def stored_updates(server: ApiServer, kind: Kind) -> set[tuple[str, str]]:
    """Lists the objects in pages, checks their names and data, and returns their updates."""
    data, names, updates = kind.data(), [], set()
    first_page = f"{kind.path}?limit={LIST_PAGE_BYTES // kind.data_bytes}"
    path: str | None = first_page
    while path:
        page = json.loads(wait_for(path, lambda path=path: server.request(path)))
        for item in page["items"]:
            name = item["metadata"]["name"]
            assert item["data"] == data, f"{kind.path}/{name} has other data than it was created with"
            names.append(name)
            updates |= {(f"{kind.path}/{name}", update) for update in item["metadata"].get("annotations", {})}
        token = page["metadata"].get("continue")
        path = token and f"{first_page}&continue={quote(token)}"
    assert names == kind.names(), f"{kind.path} lists {len(names)} objects, which are not the {kind.count} created"
    return updates


def disturb(store: Store, server: ApiServer, size: Size, ledger: Ledger, restarts: int) -> Result:
    paths = [f"{size.updated.path}/{name}" for name in size.updated.names()]
    random.Random(0).shuffle(paths)
    ready_s, cached_s = [], []
    with Updaters(server, paths, ledger) as updaters:
        with phase(f"{UPDATERS_COUNT} updaters make progress"):
            updaters.await_updates(size.updates_each)
        with phase("the leader is killed, and all updaters go on"):
            leader, peak_memory_mb = store.leader(), store.peak_memory_mb()
            store.programs[leader].crash()
            updaters.await_updates(size.updates_each)
        for _ in range(restarts):
            with phase("the API server is killed, becomes ready again, and fills its caches"):
                updaters.server_is_ready.clear()
                server.program.crash()
                began = time.monotonic()
                server.start(size.ready_timeout_s)
                ready_s.append(time.monotonic() - began)
                note(f"ready after {ready_s[-1]:.1f} s")
                await_caches(server, size)
                cached_s.append(time.monotonic() - began)
        with phase("the old leader comes back, and all updaters go on"):
            updaters.server_is_ready.set()
            store.start([leader])
            updaters.await_updates(size.updates_each)
    with phase(f"all objects and all {len(ledger.acknowledged)} acknowledged updates are there"):
        ledger.check(set().union(*(stored_updates(server, kind) for kind in size.kinds)))
        server.program.crash()
        clients = [Client(store.address(member)) for member in store.members]
        revision = max(client.revision() for client in clients)
        hashes = {client.call_retried("HashKV", revision=revision).hash for client in clients}
        assert len(hashes) == 1, f"the members differ at revision {revision}"
    return Result(ready_s, cached_s, max(peak_memory_mb, store.peak_memory_mb()))


def run_on(store: Store, binaries: dict[str, str], size: Size, restarts: int) -> dict[str, Result]:
    results: dict[str, Result] = {}
    ledger, server = Ledger(), None
    flags = f"--etcd-servers {store.urls()} --advertise-address 192.0.2.1"
    for version, binary in binaries.items():
        print(f"{version} on {store.name}")
        if server is None:
            objects, data_bytes = sum(k.count for k in size.kinds), sum(k.count * k.data_bytes for k in size.kinds)
            with phase(f"{objects} objects with {data_bytes >> 20} MiB of data are stored"):
                server = ApiServer(store.host, flags, binary)
                load(store, server, size)
        else:
            delete_system_objects(store, size)
        with phase("the API server becomes ready, and fills its caches"):
            server.binary = binary
            server.start(size.ready_timeout_s)
            await_caches(server, size)
        results[version] = disturb(store, server, size, ledger, restarts)
    return results


def report(results: dict[str, dict[str, Result]]) -> None:
    print(f"\n{'API server':<22}{'store':<8}{'ready':>9}{'caches filled':>16}{'peak memory of a member':>26}")
    ready_s = {}
    for store, by_version in results.items():
        for version, result in by_version.items():
            ready_s[store, version] = ready = statistics.median(result.ready_s)
            cached = statistics.median(result.cached_s)
            print(f"{version:<22}{store:<8}{ready:>7.1f} s{cached:>14.1f} s{result.peak_memory_mb:>23} MB")
    compared = results["aspen"] if len(results) == 2 else {}
    if later := [version for version in compared if ready_s["aspen", version] > ready_s["etcd", version]]:
        raise SystemExit(f"FAIL  ready later on Aspen than on etcd: {', '.join(later)}")


def play(options: argparse.Namespace) -> None:
    host = Host(os.getpid())
    binaries = {host.run(f"{binary} --version"): binary for binary in options.api_server}
    results = {}
    for name in options.store:
        print(host.run("etcd --version" if name == "etcd" else "aspen-node --version").splitlines()[0])
        store = Etcd(host) if name == "etcd" else MeasuredAspen(host)
        results[name] = run_on(store, binaries, SIZES[options.size], options.restarts)
        # After a failure the members go on running, or the API server's log would end with lost connections.
        store.remove()
    report(results)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(prog="tests/e2e/kubernetes-at-size/run.sh")
    parser.add_argument("--api-server", action="append", required=True)
    parser.add_argument("--store", action="append", required=True, choices=["aspen", "etcd"])
    parser.add_argument("--size", default="full", choices=SIZES)
    parser.add_argument("--restarts", default=3, type=int, choices=range(1, 100), metavar="COUNT")
    arguments = parser.parse_args()
    run(lambda: play(arguments))
