"""What one voter has applied, according to a watch of all keys that lasts for the whole run."""

import threading
import time
import zlib

import grpc

from activities import Activities
from etcd_grpc import Client, decode, message

ALL_KEYS = {"key": b"\0", "range_end": b"\0"}
DELETE = 1
RESUME_PAUSE_S = 1


def change(key: bytes, value: bytes | None) -> int:
    """The checksum of a put, or of a delete if there is no value."""
    return zlib.crc32(key) if value is None else zlib.crc32(value, zlib.crc32(key + b"="))


class History:
    def __init__(self, client: Client, activities: Activities):
        """The store must have no keys yet."""
        self.client, self.activities = client, activities
        self.revision = client.revision()
        self.changes: dict[int, list[int]] = {}
        # The revision and the checksum of each live key.
        self.keys: dict[bytes, tuple[int, int]] = {}
        self.errors: list[str] = []
        threading.Thread(target=self._follow, daemon=True).start()

    def _follow(self) -> None:
        watch = self.client.channel.stream_stream("/etcdserverpb.Watch/Watch")
        while True:
            request = message("WatchRequest", create_request={**ALL_KEYS, "start_revision": self.revision + 1})
            try:
                for data in watch(iter([request.SerializeToString()])):
                    response = decode("WatchResponse", data)
                    if response.compact_revision:
                        self.errors.append(f"revision {self.revision + 1} was compacted before the watch saw it")
                        return
                    if response.canceled:
                        raise ConnectionError(f"canceled: {response.cancel_reason}")
                    if response.created:
                        self.activities.count("start of a long-lived watch")
                    self._record(response.events)
            except (grpc.RpcError, ConnectionError) as error:
                self.activities.count_failure("start of a long-lived watch", error)
            time.sleep(RESUME_PAUSE_S)

    def _record(self, events) -> None:
        # A response has all events of its revisions, so the next response must begin with a new one.
        last = None
        for event in events:
            key, revision = event.kv.key, event.kv.mod_revision
            if revision != last and revision != (last or self.revision) + 1:
                self.errors.append(f"revision {revision} came after {last or self.revision}")
            last = revision
            checksum = change(key, None if event.type == DELETE else event.kv.value)
            self.changes.setdefault(revision, []).append(checksum)
            if event.type == DELETE:
                self.keys.pop(key, None)
            else:
                self.keys[key] = revision, checksum
        self.revision = last or self.revision

    def verify(self, acknowledged: list[tuple[int, int]]) -> None:
        """Compares the watch with the acknowledged writes and with the voter's own keys. Writes must have ended."""
        assert not self.errors, f"the watch failed {len(self.errors)} times, first because {self.errors[0]}"
        missing = [revision for revision, checksum in acknowledged if self.changes.get(revision) != [checksum]]
        assert not missing, f"{len(missing)} acknowledged writes are missing, first revision {min(missing)}"
        listed = self.client.call_retried("Range", **ALL_KEYS, serializable=True, revision=self.revision)
        stored = {kv.key: (kv.mod_revision, change(kv.key, kv.value)) for kv in listed.kvs}
        assert stored == self.keys, f"the keys differ from the watch: {sorted(stored.items() ^ self.keys.items())[:5]}"
