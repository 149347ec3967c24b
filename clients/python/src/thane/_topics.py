"""Subscriptions.

A subscription uses long polls instead of a stream: only their responses carry error kinds, and the note that says a
cursor could not be resumed exactly.
"""

from base64 import b64decode
from collections.abc import Callable, Generator
from dataclasses import dataclass
from typing import Any

from ._cursor import Position
from ._errors import NotFoundError, ThaneError, UnavailableError
from ._transport import Backoff, Transport, duration, escape, log

# Seconds that the agent waits for a message before it responds with none.
_WAIT = 25.0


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


class Subscription:
    """Reads one topic from a position."""

    def __init__(self, transport: Transport, topic: str, position: Position, on_gap: Callable[[Gap], None]) -> None:
        self._transport = transport
        self._topic = topic
        self._position = position
        self._on_gap = on_gap
        # Resolve "now" before the first iteration, so that no later message is missed.
        if position.cursor == "now":
            try:
                position.cursor = self._poll(0, retry_on=(UnavailableError,))["cursor"]
            except NotFoundError:
                position.cursor = "oldest"
        position.save()

    def messages(self) -> Generator[Message, None, None]:
        position = self._position
        while True:
            # The topic may not exist yet, or a restarted agent may not have copied it.
            batch = self._poll(_WAIT, retry_on=(UnavailableError, NotFoundError))
            if note := batch.get("note"):
                self._on_gap(Gap(self._topic, "reset", 0, note))
            for item in batch["messages"]:
                if "payload" in item:
                    redelivered = item["id"] in position.unacknowledged
                    # One write acknowledges the previous message and records the delivery of this one.
                    position.unacknowledged.add(item["id"])
                    position.save()
                    payload = b64decode(item["payload"]["base64"])
                    yield Message(item["id"], item["member"], payload, item["cursor"], redelivered)
                    position.unacknowledged.remove(item["id"])
                else:
                    reason, missing = item["why"], item["missing"]
                    self._on_gap(Gap(self._topic, reason, missing, f"{missing} messages were {reason}"))
                position.cursor = item["cursor"]
            position.cursor = batch["cursor"]
            position.save()

    def _poll(self, wait: float, retry_on: tuple[type[ThaneError], ...]) -> Any:
        backoff = Backoff(f"the subscription to {self._topic!r}")
        path = f"topics/{escape(self._topic)}/messages"
        query = {"from": self._position.cursor, "portable": "true", "count": "256", "wait": duration(wait)}
        while True:
            try:
                return self._transport.call("GET", path, query, timeout=wait + self._transport.timeout)
            except retry_on as error:
                backoff.sleep(error)
