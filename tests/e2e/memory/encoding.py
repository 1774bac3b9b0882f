"""Encodes requests as lists of chunks. Protobuf merges concatenated messages, so requests share their large chunks."""

import random
from functools import cache

from etcd_grpc import message

LARGE_BYTES = 1_000_000
# Shorter messages are sent as one chunk, and thus in one frame.
JOINED_MAX_BYTES = 4096


@cache
def noise(size_bytes: int, variant: int = 0) -> bytes:
    """A value that the node cannot compress."""
    return random.Random(variant).randbytes(size_bytes)


def encode(name: str, **fields) -> bytes:
    return message(f"{name}Request", **fields).SerializeToString()


def with_length(first: bytes, shared: bytes = b"") -> list[bytes]:
    """One message of gRPC."""
    head = (len(first) + len(shared)).to_bytes(5) + first
    return [head + shared] if len(shared) < JOINED_MAX_BYTES else [head, shared]


def request(name: str, **fields) -> list[bytes]:
    return with_length(encode(name, **fields))


@cache
def value_field(value: bytes) -> bytes:
    return encode("Put", value=value)


def put(key: bytes, value: bytes) -> list[bytes]:
    return with_length(encode("Put", key=key), value_field(value))


def put_operations(pairs: dict[bytes, bytes]) -> list[dict]:
    return [{"request_put": {"key": key, "value": value}} for key, value in pairs.items()]


def messages_in(reply: bytearray):
    """Yields the complete messages of a reply."""
    start = 0
    while (end := start + 5 + int.from_bytes(reply[start : start + 5])) <= len(reply):
        yield bytes(reply[start + 5 : end])
        start = end
