"""Decides what the end of a call means, and whether a client can understand it."""

from enum import Enum

from grpc import StatusCode

CODES = {str(code.value[0]): code for code in StatusCode}


class Outcome(Enum):
    SERVED = "served"
    # The node has said that it changed nothing.
    REFUSED = "refused"
    # The node has sent an error after which a write may or may not take effect.
    TIMED_OUT = "timed out"
    # The node has ended a stream or a connection without an error. It may do that only to a client that stalls.
    CUT = "cut"
    # The client has left before the call ended.
    ABANDONED = "abandoned"
    UNCLEAR = "unclear"


def of_grpc(status: str | None, text: str) -> Outcome:
    """All requests of the test are valid, so only the errors of a busy node are clear."""
    match CODES.get(status):
        case StatusCode.OK:
            return Outcome.SERVED
        case StatusCode.RESOURCE_EXHAUSTED if text:
            return Outcome.REFUSED
        # The node has no room for the connection.
        case StatusCode.UNAVAILABLE if text == "there is no connection available":
            return Outcome.REFUSED
        # Reads and streams get this code if memory is short.
        case StatusCode.UNAVAILABLE if "memory" in text:
            return Outcome.REFUSED
        # A small node has a lower limit for nested transactions.
        case StatusCode.INVALID_ARGUMENT if "too many operations" in text:
            return Outcome.REFUSED
        case StatusCode.UNAVAILABLE | StatusCode.DEADLINE_EXCEEDED if text:
            return Outcome.TIMED_OUT
    return Outcome.UNCLEAR


def of_http(status: int, body: bytes) -> Outcome:
    if status == 200:
        return Outcome.SERVED
    if b'"message":' not in body:
        return Outcome.UNCLEAR
    # A watch of the history gets 410 after another client's compaction.
    if status in (410, 429, 503):
        return Outcome.REFUSED
    return Outcome.TIMED_OUT if status == 504 else Outcome.UNCLEAR
