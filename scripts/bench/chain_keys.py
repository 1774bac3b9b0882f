"""Writes and compares the keys of scripts/bench/chain.sh: `ADDRESS write MIB`, or `ADDRESS hash`."""

import hashlib
import json
import random
import sys
from base64 import b64decode, b64encode
from http.client import HTTPConnection
from typing import Any

VALUE_BYTES = 2048
PUTS_PER_TRANSACTION = 64
PAGE_KEYS = 1000


def text(data: bytes) -> str:
    return b64encode(data).decode()


def call(node: HTTPConnection, method: str, body: dict[str, Any]) -> dict[str, Any]:
    node.request("POST", f"/v3/kv/{method}", json.dumps(body), {"Content-Type": "application/json"})
    response = node.getresponse()
    reply: dict[str, Any] = json.load(response)
    assert response.status == 200, reply
    return reply


def write(node: HTTPConnection, mebibytes: int) -> str:
    """Puts and deletes random keys, of which about one in ten exists. Returns the last revision."""
    puts, source = mebibytes * 2**20 // VALUE_BYTES, random.Random(1)
    for _ in range(puts // PUTS_PER_TRANSACTION):
        numbers = source.sample(range(5 * puts), PUTS_PER_TRANSACTION + 1)
        deleted, *keys = (text(b"chain/%09d" % number) for number in numbers)
        operations = [{"request_put": {"key": key, "value": text(source.randbytes(VALUE_BYTES))}} for key in keys]
        reply = call(node, "txn", {"success": [*operations, {"request_delete_range": {"key": deleted}}]})
    print(f"wrote {puts} values", file=sys.stderr)
    return str(reply["header"]["revision"])


def digest(node: HTTPConnection) -> str:
    """Hashes all that a restore keeps of each key."""
    total, count, start = hashlib.sha256(), 0, b"\0"
    while page := call(node, "range", {"key": text(start), "range_end": text(b"\0"), "limit": PAGE_KEYS}).get("kvs"):
        for kv in page:
            total.update(f"{kv['key']} {kv['value']} {kv['version']} {kv['create_revision']}\n".encode())
        count, start = count + len(page), b64decode(page[-1]["key"]) + b"\0"
    return f"{count} keys with SHA-256 {total.hexdigest()}"


connection = HTTPConnection(sys.argv[1], timeout=120)
print(write(connection, int(sys.argv[3])) if sys.argv[2] == "write" else digest(connection))
