"""A gRPC client that obeys HTTP/2, but can stall anywhere. It takes little CPU time, because it discards replies."""

import asyncio
import struct
from collections import deque
from collections.abc import Callable, Iterable
from functools import cache, lru_cache
from urllib.parse import unquote

import hpack
from outcomes import Outcome, of_grpc

DATA, HEADERS, RST_STREAM, SETTINGS, PING, GOAWAY, WINDOW_UPDATE = 0, 1, 3, 4, 6, 7, 8
END_STREAM, ACK, END_HEADERS = 1, 1, 4
HEADER_TABLE_SIZE, MAX_CONCURRENT_STREAMS, INITIAL_WINDOW_SIZE = 1, 3, 4
REFUSED_STREAM, CANCEL = 7, 8
# The first word holds the length and the type. The flags and the stream follow.
FRAME_HEAD = struct.Struct(">IBI")
FRAME_MAX_BYTES = 16_384
DEFAULT_WINDOW_BYTES = 65_535
WINDOW_MAX_BYTES = 2**31 - 1
# So much is written at once, before other connections have their turn.
WRITE_BYTES = 256 * 1024


@cache
def request_head(method: str) -> bytes:
    path = f"/{method}" if "." in method else f"/etcdserverpb.{method}"
    fields = {":method": "POST", ":scheme": "http", ":authority": "aspen", ":path": path}
    fields |= {"content-type": "application/grpc", "te": "trailers"}
    return hpack.Encoder().encode([hpack.NeverIndexedHeaderTuple(*field) for field in fields.items()], huffman=False)


@lru_cache(maxsize=1024)
def decode_head(block: bytes) -> dict[str, str]:
    """The client allows no dynamic table, so equal blocks have equal fields."""
    return dict(hpack.Decoder().decode(block))


class Call:
    def __init__(self, connection: "Connection", method: str):
        self.connection, self.method = connection, method
        # The ID is 0 until the node's limit on streams lets the call begin.
        self.id = 0
        self.unsent: deque[bytes | memoryview] = deque()
        # What the node has added to the initial window, less what was sent.
        self.credit_bytes = 0
        self.is_closing = False
        # Whether the node has asked for more. Such a call goes first, so that thousands of others do not stall it.
        self.is_awaited = False
        self.outcome: Outcome | None = None
        self.ended = asyncio.get_running_loop().create_future()
        # If a caller sets this, the reply is appended to it.
        self.reply: bytearray | None = None

    def send(self, chunks: Iterable[bytes | memoryview]) -> "Call":
        if not self.outcome:
            self.unsent.extend(chunks)
            self.connection.schedule(self)
        return self

    def finish(self, chunks: Iterable[bytes | memoryview]) -> "Call":
        """Sends the last chunks of the request."""
        self.is_closing = True
        return self.send(chunks)

    def read(self, size_bytes: int) -> None:
        """Lets the node send so much more."""
        if self.id and not self.outcome:
            self.connection.emit(WINDOW_UPDATE, 0, self.id, size_bytes.to_bytes(4))

    def reset(self) -> None:
        if self.id and not self.outcome:
            self.connection.emit(RST_STREAM, 0, self.id, CANCEL.to_bytes(4))
        self.end(Outcome.ABANDONED)

    def end(self, outcome: Outcome, reason: str = "") -> None:
        if self.outcome:
            return
        self.outcome = outcome
        self.connection.calls.pop(self.id, None)
        self.connection.report(outcome, f"{self.method}: {reason}")
        if not self.ended.done():
            self.ended.set_result(outcome)


class Connection(asyncio.Protocol):
    def __init__(self, window_bytes: int, report: Callable[[Outcome, str], None]):
        """The node may send `window_bytes` of each reply. `report` receives the end of each call."""
        self.window_bytes, self.report = window_bytes, report
        self.calls: dict[int, Call] = {}
        self.unopened: deque[Call] = deque()
        self.sending: deque[Call] = deque()
        self.settings = {INITIAL_WINDOW_SIZE: DEFAULT_WINDOW_BYTES, MAX_CONCURRENT_STREAMS: 2**31}
        self.next_id, self.credit_bytes, self.received_bytes = 1, DEFAULT_WINDOW_BYTES, 0
        self.input, self.output = b"", bytearray(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")
        self.is_open, self.is_writable, self.is_flush_due = True, True, False

    def open(self, method: str) -> Call:
        call = Call(self, method)
        self.unopened.append(call)
        self._flush_soon()
        return call

    def drop(self) -> None:
        self._end_calls(0, Outcome.ABANDONED, "")
        self.transport.abort()

    def schedule(self, call: Call) -> None:
        if call.id and call.unsent:
            (self.sending.appendleft if call.is_awaited else self.sending.append)(call)
            self._flush_soon()

    def emit(self, kind: int, flags: int, stream: int, payload: bytes | memoryview = b"") -> None:
        self.output += FRAME_HEAD.pack(len(payload) << 8 | kind, flags, stream)
        self.output += payload
        self._flush_soon()

    def connection_made(self, transport) -> None:
        self.transport = transport
        self.emit(SETTINGS, 0, 0, struct.pack(">HIHI", HEADER_TABLE_SIZE, 0, INITIAL_WINDOW_SIZE, self.window_bytes))
        self.emit(WINDOW_UPDATE, 0, 0, (WINDOW_MAX_BYTES - DEFAULT_WINDOW_BYTES).to_bytes(4))

    def connection_lost(self, error) -> None:
        self._end_calls(0, Outcome.CUT, f"the connection was closed ({error})")

    def pause_writing(self) -> None:
        self.is_writable = False

    def resume_writing(self) -> None:
        self.is_writable = True
        self._flush_soon()

    def data_received(self, data: bytes) -> None:
        data, start = self.input + data, 0
        while (body := start + FRAME_HEAD.size) <= len(data):
            word, flags, stream = FRAME_HEAD.unpack_from(data, start)
            if (end := body + (word >> 8)) > len(data):
                break
            if word & 255 == DATA:
                self.received_bytes += end - body
            if stream == 0:
                self._on_connection_frame(word & 255, flags, data[body:end])
            elif call := self.calls.get(stream):
                self._on_stream_frame(call, word & 255, flags, data[body:end])
            start = end
        self.input = data[start:]
        if self.received_bytes > WINDOW_MAX_BYTES // 2:
            self.emit(WINDOW_UPDATE, 0, 0, self.received_bytes.to_bytes(4))
            self.received_bytes = 0
        self._flush_soon()

    def _on_connection_frame(self, kind: int, flags: int, payload: bytes) -> None:
        if kind == WINDOW_UPDATE:
            self.credit_bytes += int.from_bytes(payload)
        elif kind == SETTINGS and not flags & ACK:
            self.settings.update(struct.iter_unpack(">HI", payload))
            self.emit(SETTINGS, ACK, 0)
            self.sending.extend(self.calls.values())
        elif kind == PING and not flags & ACK:
            self.emit(PING, ACK, 0, payload)
        elif kind == GOAWAY:
            last_id, code = struct.unpack_from(">II", payload)
            self._end_calls(last_id, Outcome.CUT if code else Outcome.REFUSED, f"GOAWAY {code} {payload[8:]!r}")

    def _on_stream_frame(self, call: Call, kind: int, flags: int, payload: bytes) -> None:
        if kind == DATA and flags & END_STREAM:
            call.end(Outcome.UNCLEAR, "the reply has no status")
        elif kind == DATA and call.reply is not None:
            call.reply += payload
        elif kind == HEADERS and flags & END_STREAM:
            fields = decode_head(payload)
            status, text = fields.get("grpc-status"), unquote(fields.get("grpc-message", ""))
            if call.unsent or not call.is_closing:
                self.emit(RST_STREAM, 0, call.id, CANCEL.to_bytes(4))
            call.end(of_grpc(status, text), f"status {status}, {text}")
        elif kind == WINDOW_UPDATE:
            call.credit_bytes += int.from_bytes(payload)
            call.is_awaited = True
            self.schedule(call)
        elif kind == RST_STREAM:
            code = int.from_bytes(payload)
            call.end(Outcome.REFUSED if code == REFUSED_STREAM else Outcome.CUT, f"RST_STREAM {code}")

    def _end_calls(self, after_id: int, outcome: Outcome, reason: str) -> None:
        self.is_open = False
        for call in [call for call in self.calls.values() if call.id > after_id]:
            call.end(outcome, reason)
        self._open_calls()

    def _open_calls(self) -> None:
        while self.unopened and not self.is_open:
            self.unopened.popleft().end(Outcome.ABANDONED)
        while self.unopened and len(self.calls) < self.settings[MAX_CONCURRENT_STREAMS]:
            if not (call := self.unopened.popleft()).outcome:
                call.id, self.next_id = self.next_id, self.next_id + 2
                self.calls[call.id] = call
                self.emit(HEADERS, END_HEADERS, call.id, request_head(call.method))
                self._send_frame(call)

    def _send_frame(self, call: Call) -> None:
        window_bytes = call.credit_bytes + self.settings[INITIAL_WINDOW_SIZE]
        if call.outcome or not call.unsent or window_bytes <= 0:
            return
        if self.credit_bytes > 0:
            chunk, size = call.unsent.popleft(), min(window_bytes, self.credit_bytes, FRAME_MAX_BYTES)
            if len(chunk) > size:
                call.unsent.appendleft(memoryview(chunk)[size:])
                chunk = chunk[:size]
            call.credit_bytes -= len(chunk)
            self.credit_bytes -= len(chunk)
            self.emit(DATA, END_STREAM if call.is_closing and not call.unsent else 0, call.id, chunk)
        self.schedule(call)

    def _flush_soon(self) -> None:
        if not self.is_flush_due:
            self.is_flush_due = True
            asyncio.get_running_loop().call_soon(self._flush)

    def _can_send(self) -> bool:
        return bool(self.sending) and self.credit_bytes > 0 and self.is_writable

    def _flush(self) -> None:
        self._open_calls()
        while self._can_send() and len(self.output) < WRITE_BYTES:
            self._send_frame(self.sending.popleft())
        output, self.output, self.is_flush_due = self.output, bytearray(), False
        if not self.transport.is_closing():
            self.transport.write(output)
            if self._can_send():
                self._flush_soon()
