"""Takes every operation to a successful response, and checks each response against the description.

Generated input rarely names a lease or a ticket that exists, and never a node that can join. Start this with
tests/e2e/openapi/run.sh. It leaves node 1 as the only member, so no generated request can take the quorum away.
"""

import os
import sys
import uuid

import hooks  # noqa: F401 (the import registers them)
import schemathesis
from host import wait_for
from schemathesis.specs.openapi import checks

CHECKS = [
    checks.status_code_conformance,
    checks.content_type_conformance,
    checks.response_headers_conformance,
    checks.response_schema_conformance,
]
TIMEOUT_S = 40
LOGIN = "POST /v3/auth/authenticate"
AUTHORIZED = {"Authorization": f"Bearer {os.environ['OPENAPI_TOKEN']}"}


class Api:
    def __init__(self, url):
        self.schema = schemathesis.openapi.from_url(url)
        # The path parameters of a successful call, by method and path.
        self.succeeded = {}

    def __call__(self, operation, body=None, *, status=200, query=None, headers=AUTHORIZED, **path_parameters):
        """Sends a request, checks the response, and returns its JSON if it has any."""
        method, path = operation.split()
        sent = {} if body is None else {"body": body, "media_type": "application/json"}
        case = self.schema[path][method].Case(path_parameters=path_parameters, query=query, headers=headers, **sent)
        # A watch is read up to its last expected event, however long that takes.
        response = case.call(timeout=TIMEOUT_S, hooks={})
        assert response.status_code == status, f"{operation}: {response.status_code} {response.text}"
        case.validate_response(response, checks=CHECKS)
        if status == 200:
            self.succeeded[operation] = path_parameters
        return response.json() if response.headers["content-type"] == ["application/json"] else response.content

    def operations(self):
        paths = self.schema.raw_schema["paths"]
        return {f"{method.upper()} {path}": paths[path][method] for path in paths for method in paths[path]}


def bootstrap(api):
    api("GET /health", status=503)
    api("GET /readyz", status=503)
    api("GET /readyz", query={"verbose": ""}, status=503)
    api("GET /readyz/{check}", check="linearizable_read", status=503)
    api("POST /read", {"get": {"key": "a"}}, status=503)
    api("GET /cluster")
    api("POST /init")
    wait_for("a leader", lambda: api("GET /cluster")["state"] == "serving")


def keys_and_leases(api):
    lease = api("POST /leases", {"ttl_s": 600})["lease"]
    session = {"id": str(uuid.UUID(int=1)), "sequence": 1}
    first = api("POST /write", {"put": {"key": "a", "value": "1", "lease": lease}, "session": session})["revision"]
    compare = [{"key": "a", "target": "version", "op": "equal", "number": 1}]
    success = [{"put": {"key": "a", "value": "2", "lease": lease}}, {"get": {"key": "a"}}, {"delete": {"key": "b"}}]
    assert api("POST /write", {"txn": {"compare": compare, "success": success}})["succeeded"]
    assert api("POST /read", {"range": {"prefix": ""}, "consistency": "stale"})["kvs"]
    assert api("GET /leases")["leases"] == [lease]
    assert api("GET /leases/{id}", id=lease)["keys"] == ["a"]
    api("POST /leases/{id}/renew", id=lease)
    api("DELETE /leases/{id}", id=lease)
    api("GET /value", query={"key": "a"}, status=404)
    api("GET /readable-prefixes")
    api("GET /whoami")
    api("GET /declared-users")
    api("POST /top", {"duration_ms": 1})
    assert api("POST /du", {"prefix": "a"})["largest_keys"]
    page = api("POST /history", {"key": "a", "limit": 1})
    assert api("POST /history", {"key": "a", "resume": page["next"]})["changes"][-1]["type"] == "delete"
    earliest_ms = api("GET /revision", query={"at_ms": 0}, status=410)["error"]["details"]["earliest_ms"]
    api("GET /revision", query={"at_ms": earliest_ms + 2000})
    api("GET /revision-times", query={"from": first})
    assert api("GET /revision-authors", query={"from": first})["spans"]
    assert api("GET /backup/at", query={"revision": first}).startswith(b"ASPENBAK")

    api("POST /write", {"put": {"key": "Yg==", "value": "/w=="}, "encoding": "base64"})
    api("POST /read", {"get": {"key": "b"}}, status=406)
    assert api("GET /value", query={"key": "b"}) == b"\xff"
    # The value that is not UTF-8 ends the watch.
    events = api("GET /watch", query={"from": first, "previous": "true"})
    assert all(part in events for part in [b'"put"', b'"delete"', b'"previous"', b"event: error"]), events
    api("POST /write", {"put": {"key": "b", "value": "text"}})


def members(api, second, third):
    assert not api("POST /upgrade/finalize")["raised"]
    api("POST /peers", {"peers": [third]})
    assert not api("DELETE /peers/{id}", id=3)["peers"]
    api("POST /peers", {"peers": [third]})
    api("POST /add-learner", {"ticket": second})
    api("POST /change-membership", {"promote": [2]})
    api("GET /peers")
    api("POST /transfer-leader", {"to": 2})
    wait_for("contact between the members", lambda: all(node["reachable"] for node in api("GET /cluster")["nodes"]))
    assert "too_few_voters" in [finding["code"] for finding in api("GET /doctor")["findings"]]
    api("POST /nodes/{id}/transfer-leader", {"to": 1}, id=2)
    api("POST /replace-member", {"node_id": 2, "ticket": third})
    assert api("POST /change-membership", {"remove": [3]})["voters"] == [1]

    ticket = api("POST /tickets", {})["id"]
    assert api("GET /tickets")["tickets"]
    api("DELETE /tickets/{id}", id=ticket)


def nodes(api):
    wait_for("a sample of the load", lambda: api("GET /activity")["samples"])
    for path in ["", "/activity", "/support-bundle"]:
        api("GET /nodes/{id}" + path, id=1)
    for path in ["/snapshot", "/compact-files", "/elect"]:
        api("POST /nodes/{id}" + path, id=1)
    api("POST /nodes/{id}/log-filter", {}, id=1)


def clients(api):
    token = api("POST /clients", {"name": "ci", "token": True, "rights": {"ranges": [["a", "c"]]}})["token"]
    assert api(LOGIN, {"name": "ci", "password": token}, headers={})["token"] == token
    api(LOGIN, {"name": "another", "password": token}, headers={}, status=400)
    api("POST /clients", {"name": "laptop"})
    assert len(api("GET /clients")["clients"]) == 2
    api("GET /clients", headers={"Authorization": f"Bearer {token}"}, status=403)
    api("POST /clients/{name}/rights", {"add": {"read_prefixes": ["services/"]}}, name="ci")
    assert api("GET /clients")["clients"][0]["rights"]["read_prefixes"] == ["services/"]
    api("POST /clients/{name}/token", {"token": "aspentoken" + "0" * 64}, name="ci")
    api("DELETE /clients/{name}", name="ci")
    assert api("GET /audit")["records"]


def backup(api):
    assert api("GET /backup", query={"format": 3}).startswith(b"ASPENBAK")
    api("POST /backup/stored", {"location": "/mnt/backup/monday.aspen"})
    assert "catalog" not in api("GET /backup/catalog", query={"known": api("GET /backup/catalog")["checksum"]})
    api("POST /backup/progress", {"behind_ms": 3000})
    restore = str(uuid.UUID(int=2))
    api("POST /restore", {"begin": {"id": restore, "revision": 1}}, status=409)
    api("POST /restore", {"begin": {"id": restore, "revision": 1, "replace": True}})
    api("POST /restore", {"abort": {"id": restore}})


def probes_and_files(api):
    for path in ["/health", "/livez", "/readyz", "/version", "/metrics", "/iroh-metrics", "/", "/openapi.json"]:
        api(f"GET {path}")
    for path in ["/livez", "/readyz"]:
        api(f"GET {path}", query={"verbose": ""})
        api(f"GET {path}/{{check}}", check="serializable_read")
    for file in ["main.js", "base.css", "leaf.svg"]:
        api("GET /console/{file}", file=file)


def token_and_cluster_id_are_checked_as_described(api):
    other_cluster = {**AUTHORIZED, "aspen-cluster-id": str(uuid.UUID(int=3))}
    for operation, described in api.operations().items():
        # A login needs a body, and has already succeeded without a token.
        if operation == LOGIN:
            continue
        is_open = described.get("security") == []
        for headers, refusal in [({}, 401), (other_cluster, 421)]:
            api(operation, headers=headers, status=200 if is_open else refusal, **api.succeeded[operation])


def main(url, second, third):
    api = Api(url)
    bootstrap(api)
    keys_and_leases(api)
    members(api, second, third)
    nodes(api)
    clients(api)
    backup(api)
    probes_and_files(api)
    missing = api.operations().keys() - api.succeeded.keys()
    assert not missing, f"add a successful call of {sorted(missing)} to tests/e2e/openapi/walk.py"
    token_and_cluster_id_are_checked_as_described(api)
    print(f"ok    all {len(api.succeeded)} operations have succeeded")


if __name__ == "__main__":
    main(*sys.argv[1:])
