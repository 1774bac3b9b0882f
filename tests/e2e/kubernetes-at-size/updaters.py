"""Concurrent clients of an API server. Each update adds an annotation of its own, so none can hide a lost one."""

import json
import secrets
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPException, HTTPSConnection
from itertools import count
from typing import Self

from api_server import URL, ApiServer
from host import PATIENCE_S, wait_for

UPDATERS_COUNT = 200
# A client of Kubernetes waits as long before it tries again.
RETRY_PAUSE_S = 1.0
# How the API server passes on a store's refusal of too many requests. Clients of etcd do not retry it.
OVERLOAD_MESSAGES = ("ResourceExhausted", "too many requests")


class Ledger:
    """Updates, as pairs of an object's path and an annotation."""

    def __init__(self) -> None:
        self.sent: set[tuple[str, str]] = set()
        self.acknowledged: set[tuple[str, str]] = set()

    def check(self, stored: set[tuple[str, str]]) -> None:
        lost, invented = self.acknowledged - stored, stored - self.sent
        assert not lost, f"{len(lost)} acknowledged updates are lost, such as {min(lost)}"
        assert not invented, f"{len(invented)} stored updates were never sent, such as {min(invented)}"


class Updaters:
    """They run during a `with` block."""

    def __init__(self, server: ApiServer, paths: list[str], ledger: Ledger):
        self.server, self.paths, self.ledger = server, paths, ledger
        self.acknowledged = [0] * UPDATERS_COUNT
        self.errors: list[str] = []
        self.stopped = threading.Event()
        # Like a load balancer, the updaters send nothing to an API server that is not ready.
        self.server_is_ready = threading.Event()
        self.server_is_ready.set()

    def __enter__(self) -> Self:
        self.pool = ThreadPoolExecutor(UPDATERS_COUNT)
        self.running = [self.pool.submit(self._run, updater) for updater in range(UPDATERS_COUNT)]
        return self

    def __exit__(self, *_: object) -> None:
        self.stopped.set()
        self.server_is_ready.set()
        self.pool.shutdown()
        for error, times in Counter(self.errors).most_common(3):
            print(f"{'':14}{times} updates failed with {error}")

    def await_updates(self, each: int) -> None:
        """Waits until every updater has so many more acknowledged updates."""
        goals = [acknowledged + each for acknowledged in self.acknowledged]

        def is_reached() -> bool:
            for updater in self.running:
                assert not updater.done(), f"an updater has stopped: {updater.exception()!r}"
            return all(acknowledged >= goal for acknowledged, goal in zip(self.acknowledged, goals, strict=True))

        wait_for(f"{each} updates by every updater", is_reached)

    def _run(self, updater: int) -> None:
        connection = HTTPSConnection(URL.removeprefix("https://"), timeout=PATIENCE_S, context=self.server.tls)
        for number in count(updater, UPDATERS_COUNT):
            self.server_is_ready.wait()
            if self.stopped.is_set():
                break
            if self._update(connection, self.paths[number % len(self.paths)]):
                self.acknowledged[updater] += 1
            else:
                connection.close()
                self.stopped.wait(RETRY_PAUSE_S)
        connection.close()

    def _update(self, connection: HTTPSConnection, path: str) -> bool:
        annotation = f"update-{secrets.token_hex(8)}"
        headers = {
            "authorization": f"Bearer {self.server.token}",
            "content-type": "application/merge-patch+json",
            "accept": "application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1",
        }
        self.ledger.sent.add((path, annotation))
        try:
            connection.request("PATCH", path, json.dumps({"metadata": {"annotations": {annotation: ""}}}), headers)
            reply = connection.getresponse()
            body = reply.read().decode()
        except (OSError, HTTPException):
            self.errors.append("a lost connection")
            return False
        if reply.status != 200:
            error = f"status {reply.status}: {json.loads(body).get('message', '')[:200]}"
            self.errors.append(error)
            assert not any(text in error for text in OVERLOAD_MESSAGES), f"the store refused an update with {error}"
            return False
        self.ledger.acknowledged.add((path, annotation))
        return True
