"""Fair locks with fencing tokens."""

import math
import os
import socket
import threading
import time

from ._errors import TRANSIENT, ConflictError, NotFoundError, UnavailableError
from ._session import Session
from ._transport import Backoff, Transport, duration, escape

# Maximum number of seconds that one request waits in the queue.
_WAIT_MAX = 25.0


class Lock:
    """A lock that this process has acquired. It renews itself until it is released or lost."""

    name: str
    fence: int
    """The fencing token. Every later holder has a higher one."""
    lost: threading.Event
    """Set when the lock is lost or released. If renewal fails, a third of the lease remains to stop work."""

    def __init__(self, session: Session, fence: int) -> None:
        self._session = session
        self.name = session.lock
        self.fence = fence
        self.lost = session.lost

    def release(self) -> None:
        """Release the lock. If the voters cannot be reached, they release it when the lease expires."""
        self._session.close()

    def __enter__(self) -> "Lock":
        return self

    def __exit__(self, *exception: object) -> None:
        self.release()


def acquire(transport: Transport, name: str, lease: float, timeout: float | None) -> Lock:
    deadline = math.inf if timeout is None else time.monotonic() + timeout
    # A waiter keeps its place for 2 s between requests.
    backoff = Backoff(f"the request for the lock {name!r}", maximum=1.0)
    session = None
    try:
        while True:
            try:
                if session is None or session.lost.is_set():
                    if session:
                        session.close()
                    session = Session(transport, name, lease)
                return _request(transport, session, min(max(deadline - time.monotonic(), 0), _WAIT_MAX))
            except ConflictError:
                if time.monotonic() >= deadline:
                    raise
                backoff.reset()
            except TRANSIENT as error:
                if time.monotonic() >= deadline:
                    raise UnavailableError(f"cannot acquire the lock {name!r}: {error}", "unavailable") from error
                backoff.sleep(error)
    except BaseException:
        # An interrupted request may have acquired the lock.
        if session:
            session.close()
        raise


def _request(transport: Transport, session: Session, wait: float) -> Lock:
    holder = f"process {os.getpid()} on {socket.gethostname()}".encode()
    path, query = f"locks/{escape(session.lock)}", {"session": session.id, "wait": duration(wait)}
    try:
        fence: int = transport.call("PUT", path, query, holder, timeout=wait + transport.timeout)["fence"]
    except NotFoundError:
        session.lost.set()
    else:
        if not session.lost.is_set():
            session.fence = fence
            return Lock(session, fence)
    raise UnavailableError("the session expired during the wait", "unavailable")
