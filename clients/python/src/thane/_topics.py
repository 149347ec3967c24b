"""Subscriptions.

A subscription reads from a stream while it can, and otherwise polls from the same cursor. Only polls retry and report
errors.
"""

from base64 import b64decode
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from ._cursor import Position
from ._errors import NotFoundError, ThaneError, UnavailableError
from ._frames import Batch, Item, Opener, TopicStream
from ._streams import Stream
from ._transport import LONG_POLL, Backoff, Transport, duration, escape, log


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


def log_gap(gap: Gap) -> None:
    log.warning("Gap in topic %r: %s", gap.topic, gap.detail)


class Subscription(Stream[Message]):
    """Reads one topic from a position."""

    def __init__(
        self,
        transport: Transport,
        topic: str,
        position: Position,
        on_gap: Callable[[Gap], None],
        *,
        saves_per_batch: bool,
    ) -> None:
        super().__init__(transport)
        self._topic = topic
        self._position = position
        self._on_gap = on_gap
        self._repeats = frozenset(position.unacknowledged)
        self._items: deque[Item] = deque()
        self._saves_per_batch = saves_per_batch
        self._opener = Opener(self._transport)
        self._stream: TopicStream | None = None
        self._delivered: Message | None = None

    async def __aenter__(self) -> "Subscription":
        await self._resolve_now()
        await self._save()
        return self

    async def __aexit__(self, *exception: object) -> None:
        self.close()
        if self._saves_per_batch:
            await self._save()

    def close(self) -> None:
        super().close()
        # This closes the connection, unless a reader is using it and will be interrupted.
        self._stream = None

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
            if item.payload is not None:
                position.unacknowledged.add(item.id)
                if not self._saves_per_batch:
                    # One write acknowledges the previous message and records the delivery of this one.
                    await self._save()
                self._items.popleft()
                self._delivered = Message(item.id, item.member, item.payload, item.cursor, item.id in self._repeats)
                return self._delivered
            if item.reason:
                self._on_gap(Gap(self._topic, item.reason, item.missing, f"{item.missing} messages were {item.reason}"))
            position.cursor = self._items.popleft().cursor

    async def _resolve_now(self) -> None:
        """Replace "now" with a cursor, so that a reconnection cannot skip messages."""
        if self._position.cursor == "now":
            try:
                self._position.cursor = (await self._poll(0, retry_on=(UnavailableError,)))["cursor"]
            except NotFoundError:
                self._position.cursor = "oldest"

    async def _fetch(self) -> None:
        batch = await self._read_stream()
        if batch is None:
            # The topic may not exist yet, or a restarted agent may not have copied it.
            document = await self._poll(LONG_POLL, retry_on=(UnavailableError, NotFoundError))
            batch = Batch([*map(_item, document["messages"]), Item(document["cursor"])], document.get("note", ""))
        if batch.note:
            self._on_gap(Gap(self._topic, "reset", 0, batch.note))
        self._items.extend(batch.items)

    async def _read_stream(self) -> Batch | None:
        stream = self._stream
        # A read that fails or is canceled may lose bytes, so the next read starts again at the cursor.
        self._stream = None
        self._transport.runtime.check()
        try:
            stream = stream or await self._opener.open(self._topic, self._position.cursor)
            batch = await stream.read_batch() if stream else None
        except ThaneError:
            self._opener.pause()
            return None
        self._stream = stream
        return batch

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


def _item(document: Any) -> Item:
    if "payload" in document:
        return Item(document["cursor"], document["id"], document["member"], b64decode(document["payload"]["base64"]))
    return Item(document["cursor"], reason=document["why"], missing=document["missing"])
