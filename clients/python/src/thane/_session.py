"""A session, and the renewal of its lease."""

import math
import os
from contextlib import suppress

from ._errors import TRANSIENT, ClosedError, ThaneError
from ._runtime import Runtime, now
from ._transport import Backoff, Transport, log

# The fraction of the lease after which an unrenewed session counts as lost. The rest is the holder's time to stop.
_TRUSTED = 2 / 3
# The fraction of the lease between two renewals.
_INTERVAL = 1 / 5
# Timers pause while the machine is suspended, so a waiter reads the clock after this many seconds at the latest.
_TICK = 0.25


class Expiry:
    """An event that sets itself at a deadline.

    Every check reads the clock, so the result is correct even if a request hangs or the process has just been resumed.
    """

    def __init__(self, runtime: Runtime, deadline: float) -> None:
        self._runtime = runtime
        self._deadline = deadline
        self._process = os.getpid()

    def set(self) -> None:
        self._runtime.stop()

    def is_set(self) -> bool:
        # A forked child would not notice when its parent releases the lock.
        if self._process != os.getpid():
            return True
        if now() >= self._deadline:
            self.set()
        return self._runtime.is_stopped()

    async def wait(self, timeout: float | None = None) -> bool:
        """Wait until the event is set, or for `timeout` seconds. Return whether it is set."""
        end = math.inf if timeout is None else now() + timeout
        with suppress(ClosedError):
            while not self.is_set() and now() < end:
                await self._runtime.sleep(min(min(end, self._deadline) - now(), _TICK))
        return self.is_set()


class Session:
    """A session for one lock. It is renewed in the background until it is lost or closed."""

    def __init__(self, transport: Transport, id: str, lock: str, lease: float, requested: float) -> None:
        self.id = id
        self.lock = lock
        self.fence: int | None = None
        self._transport = transport
        self._renewals = transport.detached()
        self._lease = lease
        self._process = os.getpid()
        self._is_closed = False
        # The voters start the lease after they receive the request, so counting from the request errs on the safe side.
        self.lost = Expiry(self._renewals.runtime, requested + lease * _TRUSTED)
        self._renewals.runtime.spawn(self._keep_alive(requested), f"thane lock {lock}")

    async def close(self) -> None:
        """End the session, which releases its lock. If that fails, the lock is released when the lease expires."""
        # A forked child unwinds its parent's `with` statements when it exits.
        if self._is_closed or self._process != os.getpid():
            return
        self._is_closed = True
        self.lost.set()
        activity = f"the release of the lock {self.lock!r}"
        await self._transport.clean_up(activity, "DELETE", f"sessions/{self.id}", self._lease)

    async def _keep_alive(self, opened: float) -> None:
        # A lost session is not ended here: the lock must stay taken while the holder stops its work.
        backoff = Backoff(f"the renewal of the lock {self.lock!r}", maximum=self._lease / 20)
        due = opened + self._lease * _INTERVAL
        reason = "the lease could not be renewed in time"
        while not await self.lost.wait(due - now()):
            sent = now()
            try:
                await self._renew()
            except TRANSIENT as error:
                due = now() + backoff.next_delay(error)
            except ClosedError:
                break
            except ThaneError as error:
                reason = str(error)
                self.lost.set()
            else:
                if not self.lost.is_set():
                    self.lost._deadline = sent + self._lease * _TRUSTED
                due = sent + self._lease * _INTERVAL
                backoff.reset()
        if self.fence is not None and not self._is_closed:
            log.warning("Lost the lock %r: %s", self.lock, reason)

    async def _renew(self) -> None:
        # A session can still be renewed after an operator has deleted the key of its lock, so name the lock.
        query = {"lock": None if self.fence is None else self.lock}
        await self._renewals.call("PUT", f"sessions/{self.id}", query, b"", timeout=self._lease / 3)
