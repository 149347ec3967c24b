"""The stream of one topic, as docs/reference/topic-stream.md specifies it."""

import weakref
from collections.abc import Iterator
from typing import NamedTuple

from ._connection import Connection
from ._errors import ClosedError, ThaneError, from_response
from ._runtime import now
from ._transport import SILENCE_MAX, Transport, escape

_PING, _PUBLISH, _ACK, _MESSAGES, _GAP, _NOTE, _BATCH_END, _ERROR = range(8)
# The flag of messages whose cursors end with the next message's number.
_HAS_COUNTER = 1

# Maximum size of a request body or a frame.
BODY_BYTES_MAX = 8 << 20
FRAME_MESSAGES_MAX = 1 << 16
# Seconds for which requests replace a stream that has failed, and seconds if the agent or a proxy has no streams.
_FAILURE_PAUSE = 1.0
_UNSUPPORTED_PAUSE = 60.0


class Item(NamedTuple):
    """A message if it has a payload, a gap if it has a reason, and otherwise only a position."""

    cursor: str
    id: str = ""
    member: str = ""
    payload: bytes | None = None
    reason: str = ""
    missing: int = 0


class Batch(NamedTuple):
    items: list[Item]
    note: str


class TopicStream:
    """A connection that carries frames. Any exception closes it, and so does dropping it."""

    def __init__(self, transport: Transport, connection: Connection, topic: str) -> None:
        self.topic = topic
        self.connection = connection
        self._transport = transport
        self._sent = 0
        weakref.finalize(self, connection.close)

    async def publish(self, payloads: list[bytes]) -> None:
        body = b"".join(map(_sized, payloads))
        self._sent += len(payloads)
        with self._transport.failures(self.connection, "POST"):
            await self.connection.send(bytes([_PUBLISH]) + _sized(body))
            while await self.next() != (_ACK, self._sent.to_bytes(8, "big")):
                pass

    async def read_batch(self) -> Batch:
        self.connection.timeout = SILENCE_MAX
        items: list[Item] = []
        note = ""
        with self._transport.failures(self.connection, "GET"):
            while True:
                kind, body = await self.next()
                fields = _Fields(body)
                if kind == _MESSAGES:
                    items.extend(_messages(fields))
                elif kind == _GAP:
                    items.append(Item(missing=fields.number(), reason=fields.text(), cursor=fields.text()))
                elif kind == _NOTE:
                    note = body.decode()
                elif kind == _BATCH_END:
                    return Batch(items or [Item(body.decode())], note)

    async def next(self) -> tuple[int, bytes]:
        """Return the kind and the body of a frame, or raise the agent's final error."""
        header = await self.connection.read_exactly(5)
        if (length := int.from_bytes(header[1:], "big")) > BODY_BYTES_MAX:
            raise ValueError("a frame is too long")
        body = await self.connection.read_exactly(length)
        if header[0] == _ERROR:
            fields = _Fields(body)
            raise from_response("POST", 500, kind=fields.text(), code=fields.text(), message=fields.text())
        return header[0], body


class Opener:
    """Opens streams, except for a while after a failure."""

    def __init__(self, transport: Transport) -> None:
        self._transport = transport
        self._paused_until = 0.0

    def pause(self, seconds: float = _FAILURE_PAUSE) -> None:
        self._paused_until = now() + seconds

    async def open(self, topic: str, start: str | None = None) -> TopicStream | None:
        """Return None if the caller must send a request instead, which reports any cause but a lack of streams."""
        if now() < self._paused_until:
            return None
        connection = None
        try:
            path = f"topics/{escape(topic)}/stream"
            connection = await self._transport.upgrade(path, {"from": start}, "thane-topic/1")
            stream = TopicStream(self._transport, connection, topic)
            with self._transport.failures(connection, "GET"):
                # Wait for the first ping, because a proxy may forward the status but no frames.
                await stream.next()
            return stream
        except ThaneError as error:
            self.pause(_UNSUPPORTED_PAUSE if connection or error.kind == "invalid" else _FAILURE_PAUSE)
            # A request to a silent agent would double the caller's timeout.
            if isinstance(error, ClosedError) or (not connection and isinstance(error.__cause__, TimeoutError)):
                raise
            return None


class _Fields:
    def __init__(self, body: bytes) -> None:
        self._body = body
        self._at = 0

    def has_more(self) -> bool:
        return self._at < len(self._body)

    def number(self, length: int = 8) -> int:
        return int.from_bytes(self._take(length), "big")

    def data(self) -> bytes:
        return self._take(self.number(4))

    def text(self) -> str:
        return self.data().decode()

    def _take(self, length: int) -> bytes:
        self._at += length
        if self._at > len(self._body):
            raise ValueError("a field is longer than its frame")
        return self._body[self._at - length : self._at]


def _messages(fields: _Fields) -> Iterator[Item]:
    has_counter = fields.number(1) & _HAS_COUNTER
    number, position, _time = (fields.number() for _ in range(3))
    member, id_prefix, head, tail = (fields.text() for _ in range(4))
    while fields.has_more():
        cursor = f"{head}{position}{tail}{number + 1 if has_counter else ''}"
        yield Item(cursor, f"{id_prefix}{number}", member, fields.data())
        number += 1
        position += 1


def _sized(data: bytes) -> bytes:
    return len(data).to_bytes(4, "big") + data
