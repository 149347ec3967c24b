"""Batches of messages, and subscriptions.

A subscription uses long polls instead of a stream: only their responses carry error kinds, and the note that says a
cursor could not be resumed exactly.
"""

import json
from base64 import b64decode, b64encode
from collections import deque
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Any

from ._cursor import Position
from ._errors import NotFoundError, ThaneError, UnavailableError
from ._streams import Stream
from ._transport import LONG_POLL, Backoff, JSONBody, Transport, duration, escape, log, to_bytes

# Maximum size of a request body that the agent accepts.
_BODY_BYTES_MAX = 8 << 20


@dataclass(frozen=True)
class Message:
    """A message from a topic."""

    id: str
    """Identifies the message permanently, on every member."""
    member: str
    """The member that published the message."""
    payload: bytes
    cursor: str
    """Pass this as `start` to continue after this message."""
    redelivered: bool
    """Whether a previous subscriber with the same cursor file received this message but did not acknowledge it."""


@dataclass(frozen=True)
class Gap:
    """A break in a subscription.

    `reason` is "trimmed" if messages have aged out, or "lost" if no member has them. It is "reset" if the agent could
    not resume exactly at the cursor: messages may then be repeated or skipped, and `missing` is 0.
    """

    topic: str
    reason: str
    missing: int
    detail: str


async def publish_many(transport: Transport, topic: str, payloads: Iterable[bytes | str]) -> None:
    if isinstance(payloads, str):
        raise TypeError("expected a list of payloads, not str: use publish for one message")
    documents = [{"base64": b64encode(to_bytes(payload)).decode()} for payload in payloads]
    body = JSONBody(json.dumps(documents, separators=(",", ":")).encode())
    # The agent may close the connection before it has read a larger body, which would leave the write in doubt.
    if len(body) > _BODY_BYTES_MAX:
        problem = f"the request has {len(body)} bytes, but the maximum is {_BODY_BYTES_MAX}"
        raise ThaneError(f"{problem}: publish fewer messages per call", "invalid")
    if documents:
        await transport.call("POST", f"topics/{escape(topic)}/messages", body=body)


def log_gap(gap: Gap) -> None:
    log.warning("Gap in topic %r: %s", gap.topic, gap.detail)


class Subscription(Stream[Message]):
    """Reads one topic from a position."""

    def __init__(self, transport: Transport, topic: str, position: Position, on_gap: Callable[[Gap], None]) -> None:
        super().__init__(transport)
        self._topic = topic
        self._position = position
        self._on_gap = on_gap
        self._repeats = frozenset(position.unacknowledged)
        self._items: deque[Any] = deque()
        self._delivered: Message | None = None

    async def __aenter__(self) -> "Subscription":
        await self._resolve_now()
        await self._save()
        return self

    async def _next(self) -> Message:
        position = self._position
        if self._delivered:
            position.unacknowledged.remove(self._delivered.id)
            position.cursor = self._delivered.cursor
            self._delivered = None
        await self._resolve_now()

        while True:
            if not self._items or self._transport.runtime.is_stopped():
                # Even a closed subscription saves its last acknowledgment.
                await self._save()
                await self._fetch()
            item = self._items[0]
            if "payload" in item:
                # One write acknowledges the previous message and records the delivery of this one.
                position.unacknowledged.add(item["id"])
                await self._save()
                self._items.popleft()
                payload, is_repeat = b64decode(item["payload"]["base64"]), item["id"] in self._repeats
                self._delivered = Message(item["id"], item["member"], payload, item["cursor"], is_repeat)
                return self._delivered
            if "why" in item:
                reason, missing = item["why"], item["missing"]
                self._on_gap(Gap(self._topic, reason, missing, f"{missing} messages were {reason}"))
            position.cursor = self._items.popleft()["cursor"]

    async def _resolve_now(self) -> None:
        """Replace "now" with a cursor, so that a reconnection cannot skip messages."""
        if self._position.cursor == "now":
            try:
                self._position.cursor = (await self._poll(0, retry_on=(UnavailableError,)))["cursor"]
            except NotFoundError:
                self._position.cursor = "oldest"

    async def _fetch(self) -> None:
        # The topic may not exist yet, or a restarted agent may not have copied it.
        batch = await self._poll(LONG_POLL, retry_on=(UnavailableError, NotFoundError))
        if note := batch.get("note"):
            self._on_gap(Gap(self._topic, "reset", 0, note))
        self._items.extend([*batch["messages"], {"cursor": batch["cursor"]}])

    async def _poll(self, wait: float, retry_on: tuple[type[ThaneError], ...]) -> Any:
        self._transport.runtime.check()
        backoff = Backoff(f"the subscription to {self._topic!r}")
        path = f"topics/{escape(self._topic)}/messages"
        query = {"from": self._position.cursor, "portable": "true", "count": "256", "wait": duration(wait)}
        while True:
            try:
                return await self._transport.call("GET", path, query, timeout=wait + self._transport.timeout)
            except retry_on as error:
                await self._transport.runtime.sleep(backoff.next_delay(error))

    async def _save(self) -> None:
        if self._position.path:
            await self._transport.runtime.offload(self._position.save)
