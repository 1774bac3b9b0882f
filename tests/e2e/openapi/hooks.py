"""What tests/e2e/openapi/run.sh adds to schemathesis."""

import schemathesis

# An idle watch never ends. Its response is complete once it has sent nothing for this long.
WATCH_IDLE_S = 0.1

CLUSTER_ID_HEADER = {"$ref": "#/components/parameters/ClusterId"}


@schemathesis.hook
def before_load_schema(_context, description):
    # The description allows unknown fields in responses, for clients of newer nodes. Here they are failures.
    _close_objects(description)
    # A request with a generated cluster ID never reaches its handler. walk.py tests this header.
    for operations in description["paths"].values():
        for operation in operations.values():
            operation["parameters"] = [it for it in operation.get("parameters", []) if it != CLUSTER_ID_HEADER]


def _close_objects(part):
    if isinstance(part, dict):
        if part.get("type") == "object" and "properties" in part:
            part.setdefault("additionalProperties", False)
        part = list(part.values())
    if isinstance(part, list):
        for child in part:
            _close_objects(child)


@schemathesis.hook
def filter_case(_context, case):
    """Drops generated node tickets, which are the only input with addresses that a node dials."""
    return "aspennode" not in repr(case.body).lower()


@schemathesis.hook
def before_call(_context, case, kwargs):
    if case.path == "/watch" and "hooks" not in kwargs:
        kwargs["hooks"] = {"response": _end_when_idle}
    # A measurement takes up to 20 s.
    if case.path == "/top" and isinstance(case.body, dict) and isinstance(case.body.get("duration_ms", 0), int):
        case.body["duration_ms"] = min(case.body.get("duration_ms", 1), 1)


def _end_when_idle(response, **_):
    """Runs after the headers have arrived, so a slow node still has the full timeout for those."""
    if response.status_code == 200:
        response.raw.connection.sock.settimeout(WATCH_IDLE_S)


@schemathesis.check
def valid_body_is_parsed(_context, response, case):
    """The node may refuse a body that matches its schema, but not for its structure."""
    if case.meta and case.meta.generation.mode.is_positive and response.status_code == 400:
        error = response.json()["error"]
        if case.path == "/v3/auth/authenticate":
            assert error.startswith("etcdserver: authentication"), f"the login was not parsed: {error}"
            return
        # JSON Schema counts 1.0 as an integer, and cannot express that the node does not.
        is_parsed = error["code"] != "bad_json" or "invalid type: floating point" in error["message"]
        assert is_parsed, f"the schema allows a body that the node cannot parse: {error['message']}"
