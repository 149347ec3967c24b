"""Fair locks with fencing tokens."""

import math
import os
import socket
from base64 import b64decode
from collections.abc import AsyncIterator, Iterable
from dataclasses import dataclass
from typing import Any

from ._errors import TRANSIENT, ConflictError, NotFoundError, UnavailableError
from ._keys import Edit, transact
from ._runtime import now
from ._session import Expiry, Session
from ._transport import LONG_POLL, Backoff, Transport, duration, escape, to_bytes


@dataclass(frozen=True)
class Holder:
    """The holder of a lock."""

    session: str
    fence: int
    value: bytes
    """The `value` that the holder passed to `Client.lock`."""


class Lock:
    """A lock that this process has acquired. It renews itself until it is released or lost."""

    name: str
    fence: int
    """The fencing token. Every later holder has a higher one."""
    lost: Expiry
    """Set when the lock is lost or released. If renewal fails, a third of the lease remains to stop work."""

    def __init__(self, session: Session, fence: int) -> None:
        self._session = session
        self.name = session.lock
        self.fence = fence
        self.lost = session.lost

    async def transact(self, edits: Iterable[Edit]) -> dict[str, str]:
        """Like `Client.transact` with up to 63 edits, but raise `ConflictError` unless this lock is still held."""
        guard = {"action": "check-lock", "key": self.name, "session": self._session.id}
        return await transact(self._session._transport, edits, guard)

    async def release(self) -> None:
        """Release the lock. If the voters cannot be reached, they release it when the lease expires.

        In a forked child, this does nothing.
        """
        await self._session.close()


async def acquire(
    transport: Transport, name: str, lease: float, timeout: float | None, value: bytes | str | None
) -> Lock:
    payload = to_bytes(f"process {os.getpid()} on {socket.gethostname()}" if value is None else value)
    deadline = math.inf if timeout is None else now() + timeout
    waiting = transport.closable()
    # A waiter keeps its place for 2 s between requests.
    backoff = Backoff(f"the request for the lock {name!r}", maximum=1.0)
    session = None
    try:
        while True:
            try:
                if session is None or session.lost.is_set():
                    if session:
                        await session.close()
                    requested = now()
                    opened = await waiting.call("POST", "sessions", {"lease": duration(lease)})
                    session = Session(transport, opened["id"], name, lease, requested)
                return await _request(waiting, session, payload, min(max(deadline - now(), 0), LONG_POLL))
            except ConflictError:
                if now() >= deadline:
                    raise
                backoff.reset()
            except TRANSIENT as error:
                if now() >= deadline:
                    raise UnavailableError(f"cannot acquire the lock {name!r}: {error}", "unavailable") from error
                await waiting.runtime.sleep(backoff.next_delay(error))
    except BaseException:
        # An interrupted request may have acquired the lock.
        if session:
            await session.close()
        raise


async def read_holder(transport: Transport, name: str) -> Holder | None:
    try:
        return _holder(await transport.call("GET", _path(name)))
    except NotFoundError:
        return None


async def follow_holder(name: str, transport: Transport, backoff: Backoff) -> AsyncIterator[Holder | None]:
    holder = None
    is_complete = False
    with await transport.stream(_path(name)) as events:
        while True:
            document = await events.next()
            if document.get("complete"):
                is_complete = True
                backoff.reset()
            elif "name" in document:
                holder = None if document.get("gone") else _holder(document)
            if is_complete:
                yield holder


async def _request(transport: Transport, session: Session, value: bytes, wait: float) -> Lock:
    query = {"session": session.id, "wait": duration(wait)}
    try:
        granted = await transport.call("PUT", _path(session.lock), query, value, timeout=wait + transport.timeout)
    except NotFoundError:
        session.lost.set()
    else:
        if not session.lost.is_set():
            session.fence = granted["fence"]
            return Lock(session, granted["fence"])
    raise UnavailableError("the session expired during the wait", "unavailable")


def _path(name: str) -> str:
    return f"locks/{escape(name)}"


def _holder(document: Any) -> Holder:
    return Holder(document["session"], document["fence"], b64decode(document["value"]["base64"]))
