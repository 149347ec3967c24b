"""The entry point of the package."""

import os
from collections.abc import Callable, Generator, Mapping
from dataclasses import dataclass
from pathlib import Path

from ._cursor import Position
from ._keys import Keys
from ._locks import Lock, acquire
from ._topics import Gap, Message, Subscription, log_gap
from ._transport import Transport, escape, to_bytes


@dataclass(frozen=True)
class Member:
    """A member of the cluster. `status` is "alive", "leaving", "left" or "failed".

    `unreachable` is true while the member's observers get no response from it. Its status is still "alive".
    """

    name: str
    addr: str
    status: str
    tags: dict[str, str]
    unreachable: bool = False


class Client:
    """A client for one agent. It can be shared between threads.

    `address` is HOST:PORT, https://HOST:PORT or unix:///PATH, and defaults to $THANE_HTTP_ADDR, $CONSUL_HTTP_ADDR or
    127.0.0.1:8500. `token` defaults to $THANE_TOKEN or $CONSUL_HTTP_TOKEN. A request fails if the agent is silent for
    `timeout` seconds.

    Watches, subscriptions and locks retry with backoff. Every other method sends one request, and raises a
    `ThaneError` if it fails.
    """

    kv: Keys
    """The eventually consistent store."""
    consistent: Keys
    """The strongly consistent keys, which require voters."""

    def __init__(self, address: str | None = None, token: str | None = None, *, timeout: float = 30.0) -> None:
        address = address or os.getenv("THANE_HTTP_ADDR") or os.getenv("CONSUL_HTTP_ADDR") or "127.0.0.1:8500"
        token = token or os.getenv("THANE_TOKEN") or os.getenv("CONSUL_HTTP_TOKEN") or ""
        self._transport = Transport(address, token.strip(), timeout)
        self.kv = Keys(self._transport, "kv")
        self.consistent = Keys(self._transport, "consistent")

    def members(
        self, *, name: str | None = None, status: str | None = None, tags: Mapping[str, str] | None = None
    ) -> list[Member]:
        """List the members. The filters are regular expressions."""
        patterns = [f"{key}={pattern}" for key, pattern in (tags or {}).items()]
        found = self._transport.call("GET", "members", {"name": name, "status": status, "tag": patterns})["members"]
        return [
            Member(member["name"], member["addr"], member["status"], member["tags"], member.get("unreachable", False))
            for member in found or []
        ]

    def create_topic(self, topic: str, **settings: str | int) -> None:
        """Create a topic, unless it exists with the same settings.

        Settings are named after the flags of `thane topics create`, such as `order="total"` or `keep_age="1h"`.
        """
        query = {name.replace("_", "-"): str(value) for name, value in settings.items()}
        self._transport.call("PUT", f"topics/{escape(topic)}", query)

    def publish(self, topic: str, payload: bytes | str) -> None:
        """Publish a message to an existing topic. Repeating the call after an `InDoubtError` may duplicate it."""
        self._transport.call("POST", f"topics/{escape(topic)}/messages", body=to_bytes(payload))

    def subscribe(
        self,
        topic: str,
        *,
        start: str = "oldest",
        cursor_file: str | os.PathLike[str] | None = None,
        on_gap: Callable[[Gap], None] = log_gap,
    ) -> Generator[Message, None, None]:
        """Yield the messages of a topic. If the topic does not exist, wait for it.

        `start` is "oldest", "now" or a cursor, and is ignored if `cursor_file` exists. A message is acknowledged when
        you request the next one, so a message whose handling was interrupted is delivered again. Each subscriber needs
        its own file.

        `on_gap` is called before the messages that follow a gap, and logs a warning by default. If it raises an
        exception, the subscription ends before the gap.
        """
        position = Position(start, None if cursor_file is None else Path(cursor_file).absolute())
        return Subscription(self._transport, topic, position, on_gap).messages()

    def lock(self, name: str, *, lease: float = 15.0, timeout: float | None = None) -> Lock:
        """Wait in the queue for a lock, and acquire it. Use the result in a `with` statement.

        If this process dies, the lock stays taken for up to `lease` seconds. After `timeout` seconds, raise
        `ConflictError` if the lock is held, or `UnavailableError` if the voters cannot be reached. A request that is
        pending at that time is allowed to finish.
        """
        return acquire(self._transport, name, lease, timeout)
