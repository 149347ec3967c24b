"""A session, and the thread that renews its lease."""

import math
import threading
import time

from ._errors import TRANSIENT, NotFoundError, ThaneError
from ._transport import Backoff, Transport, duration, escape, log

# The fraction of the lease after which an unrenewed session counts as lost. The rest is the holder's time to stop.
_TRUSTED = 2 / 3
# The fraction of the lease between two renewals.
_INTERVAL = 1 / 5


class _Expiry(threading.Event):
    """An event that sets itself at a deadline.

    Every check reads the clock, so the result is correct even if a request hangs or the process has just been resumed.
    """

    def __init__(self, deadline: float) -> None:
        super().__init__()
        self.deadline = deadline

    def is_set(self) -> bool:
        if time.monotonic() >= self.deadline:
            self.set()
        return super().is_set()

    def wait(self, timeout: float | None = None) -> bool:
        end = math.inf if timeout is None else time.monotonic() + timeout
        while not self.is_set() and (now := time.monotonic()) < end:
            super().wait(min(end, self.deadline) - now)
        return self.is_set()


class Session:
    """A session for one lock. It is renewed in the background until it is lost or closed."""

    def __init__(self, transport: Transport, lock: str, lease: float) -> None:
        self._transport = transport
        self._lease = lease
        self.lock = lock
        self.fence: int | None = None
        # The voters start the lease after they receive the request, so counting from here errs on the safe side.
        sent = time.monotonic()
        self.id: str = transport.call("POST", "sessions", {"lease": duration(lease)})["id"]
        self.lost = _Expiry(sent + lease * _TRUSTED)
        self._closed = False
        threading.Thread(target=self._keep_alive, args=(sent,), name=f"thane lock {lock}", daemon=True).start()

    def close(self) -> None:
        """End the session, which releases its lock. If that fails, the lock is released when the lease expires."""
        if self._closed:
            return
        self._closed = True
        self.lost.set()
        backoff = Backoff(f"the release of the lock {self.lock!r}", maximum=0.5)
        deadline = time.monotonic() + min(self._lease / 3, 5.0)
        while (remaining := deadline - time.monotonic()) > 0:
            try:
                self._transport.call("DELETE", f"sessions/{self.id}", timeout=remaining)
                return
            except NotFoundError:
                return
            except TRANSIENT as error:
                backoff.sleep(error)
            except ThaneError as error:
                log.warning("Cannot release the lock %r before its lease expires: %s", self.lock, error)
                return

    def _keep_alive(self, opened: float) -> None:
        # A lost session is not ended here: the lock must stay taken while the holder stops its work.
        backoff = Backoff(f"the renewal of the lock {self.lock!r}", maximum=self._lease / 20)
        due = opened + self._lease * _INTERVAL
        reason = "the lease could not be renewed in time"
        while not self.lost.wait(due - time.monotonic()):
            sent = time.monotonic()
            try:
                self._renew()
            except TRANSIENT as error:
                due = time.monotonic() + backoff.next_delay(error)
            except ThaneError as error:
                reason = str(error)
                self.lost.set()
            else:
                if not self.lost.is_set():
                    self.lost.deadline = sent + self._lease * _TRUSTED
                due = sent + self._lease * _INTERVAL
                backoff.reset()
        if self.fence is not None and not self._closed:
            log.warning("Lost the lock %r: %s", self.lock, reason)

    def _renew(self) -> None:
        timeout = self._lease / 3
        self._transport.call("PUT", f"sessions/{self.id}", timeout=timeout)
        # A session can still be renewed after an operator has deleted the key of its lock.
        if self.fence is not None:
            holder = self._transport.call("GET", f"locks/{escape(self.lock)}", timeout=timeout)
            if (holder["session"], holder["fence"]) != (self.id, self.fence):
                raise ThaneError("another session holds it", "conflict", "lock-held")
