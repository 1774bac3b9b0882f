"""Wrote tests/fixtures/release-9a7cb37/checkpoints.tar.gz, which is never rewritten.

Its arguments are the aspen-node of release 0.1.0 and the archive. The node runs writes that later releases decide
differently. The archive holds its complete log, and its state after each stage.
"""

import base64
import json
import shutil
import socket
import struct
import subprocess
import sys
import tarfile
import tempfile
import time
import uuid
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any
from urllib.error import HTTPError
from urllib.request import Request, urlopen

SETTINGS = "storage_options.disk_reserve_bytes = 33554432\nstorage_options.checkpoint_interval_ms = 100\n"


class Node:
    def __init__(self, program: str, base: Path):
        self.program, self.base, self.count = program, base, 0
        with socket.create_server(("127.0.0.1", 0)) as free:
            self.address = f"127.0.0.1:{free.getsockname()[1]}"
        (base / "aspen.toml").write_text(SETTINGS)
        self.start()

    def start(self) -> None:
        flags = ["--config", "aspen.toml", "--data-dir", "data", "--http-addr", self.address]
        self.process = subprocess.Popen([self.program, *flags, "--iroh-addr", "127.0.0.1:0"], cwd=self.base)
        wait_for(lambda: "kvs" in self.call("/read", {"get": {"key": "a"}}))

    def call(self, path: str, body: Any = None, method: str | None = None) -> Any:
        data = None if body is None else json.dumps(body).encode()
        request = Request(f"http://{self.address}{path}", data, {"content-type": "application/json"}, method=method)
        try:
            with urlopen(request, timeout=60) as reply:
                return json.load(reply)
        except HTTPError as error:
            return json.load(error)
        except OSError:
            return {}

    def write(self, **body: Any) -> Any:
        reply = self.call("/write", body)
        assert "revision" in reply, reply
        return reply

    def checkpoint(self) -> None:
        self.process.terminate()
        self.process.wait()
        self.count += 1
        shutil.copy(self.base / "data/state.redb", self.base / f"state-{self.count:02}.redb")
        self.start()


def wait_for(condition: Callable[[], bool]) -> None:
    until = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < until
        time.sleep(0.005)


def put(key: str, value: str = "v") -> dict[str, Any]:
    return {"put": {"key": key, "value": value}}


def session(number: int, sequence: int = 1, since: int = 0) -> dict[str, Any]:
    return {"id": str(uuid.UUID(int=number)), "sequence": sequence, "since": since}


def crc32c(data: bytes) -> int:
    crc = 0xFFFFFFFF
    for byte in data:
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ (0x82F63B78 if crc & 1 else 0)
    return crc ^ 0xFFFFFFFF


def small_writes(node: Node) -> None:
    node.write(delete={"key": "absent"}, session=session(1))
    node.write(compact={"revision": 0})
    tickets = [node.call("/tickets", {"uses": uses}) for uses in (1, 2)]
    node.checkpoint()
    node.call(f"/tickets/{tickets[0]['id']}", method="DELETE")
    absent = [{"key": "absent", "target": "value", "op": "not_equal", "value": "x"}]
    assert node.write(txn={"compare": absent, "success": [put("a", "1"), put("a", "2")]})["revision"] == 1
    node.write(txn={"success": [put("b"), {"delete": {"key": "b"}}, put("b", "again")]}, session=session(2))
    node.write(txn={"success": [{"delete_prefix": {"prefix": "a"}}, put("a/1")]}, session=session(1, 2))
    node.checkpoint()
    node.write(**put("never"), session=session(2))
    assert "error" in node.call("/write", {**put("never"), "session": session(1)})
    assert "error" in node.call("/write", {**put("never"), "session": session(3, since=99)})
    assert "error" in node.call("/write", {"compact": {"revision": 99}})
    for target, number in (("version", 1), ("create_revision", 2), ("mod_revision", 3)):
        for op in ("equal", "not_equal", "greater", "less"):
            compare = [{"key": "b", "target": target, "op": op, "number": number}]
            node.write(txn={"compare": compare, "success": [put("yes", op)], "failure": [{"delete": {"key": "yes"}}]})
    node.write(compact={"revision": 3})
    node.write(**put("a", "after its tombstone was dropped"))
    node.checkpoint()


def large_writes(node: Node) -> None:
    for first in range(0, 10_100, 100):
        node.write(set_multi={"pairs": [put(f"m/{n:05}", "")["put"] for n in range(first, first + 100)]})
    reads = [{"range": {"prefix": "m/", "limit": 3}}, {"range": {"start": "m/", "keys_only": True}}]
    node.write(txn={"success": [*reads, {"get": {"key": "b"}}, put("read")]}, session=session(4))
    deleted = node.write(delete_prefix={"prefix": "m/"}, session=session(5))
    assert deleted["results"][0]["delete"] == {"deleted": 10_000, "more": True}
    node.write(**put("m/00007", "back"))
    node.write(compact={"revision": deleted["revision"] - 1})
    node.checkpoint()
    node.write(compact={"revision": deleted["revision"]})
    node.checkpoint()


def restores(node: Node) -> None:
    def step(name: str, **fields: Any) -> Any:
        return node.call("/restore", {name: {"id": str(uuid.UUID(int=7)), **fields}})

    def chunk(number: int, key: bytes) -> bytes:
        rows = struct.pack(f"<I{len(key)}s4QI5s", len(key), key, 1, 2, 2, 0, 5, b"hello")
        reply = step("chunk", number=number, checksum=crc32c(rows), rows=base64.b64encode(rows).decode())
        assert "revision" in reply, reply
        return struct.pack("<I", crc32c(rows))

    node.write(txn={"success": [put("b", "last"), {"delete": {"key": "a"}}]})
    assert "revision" in node.call("/restore", {"move_on": {"id": str(uuid.UUID(int=6))}})
    assert "error" in step("begin", revision=2)
    step("begin", revision=2, replace=True)
    checksums = chunk(0, b"restored/1")
    node.checkpoint()
    checksums += chunk(1, b"restored/2")
    assert "revision" in step("commit", keys=2, chunks=2, checksum=crc32c(checksums))
    node.write(**put("restored/1", "changed"))
    node.checkpoint()


def forgotten_sessions(node: Node) -> None:
    node.write(**put("large/1", "x" * 1_000_000))
    since = node.write(**put("large/2", "x" * 100_000))["revision"]
    read = {"success": [{"range": {"prefix": "large/"}}]}
    assert node.write(txn=read, session=session(100, since=since))["results"][0]["range"]["more"]
    for number in range(101, 170):
        reply = node.call("/write", {"txn": read, "session": session(number, since=since)})
    assert reply["error"]["code"] == "session_expired", reply
    node.checkpoint()


def main(program: str, archive: str) -> None:
    with tempfile.TemporaryDirectory() as scratch:
        base = Path(scratch)
        node = Node(program, base)
        try:
            for stage in (small_writes, large_writes, restores, forgotten_sessions):
                stage(node)
        finally:
            with suppress(ProcessLookupError):
                node.process.terminate()
            node.process.wait()
        with tarfile.open(archive, "w:gz") as files:
            for path in (base / "data/metadata.redb", base / "data/raft.redb", *sorted(base.glob("state-*"))):
                files.add(path, path.name)


if __name__ == "__main__":
    main(*sys.argv[1:])
