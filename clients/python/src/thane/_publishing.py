"""Publishing, with and without waiting for the agent."""

import json
import threading
from base64 import b64encode
from collections import deque
from contextlib import suppress
from dataclasses import dataclass, field

from ._errors import ClosedError, InDoubtError, ThaneError
from ._frames import BODY_BYTES_MAX, FRAME_MESSAGES_MAX, Opener, TopicStream
from ._runtime import Runtime
from ._transport import LONG_POLL, JSONBody, Transport, escape, log

_MESSAGE_BYTES_MAX = 1 << 20
# Queued messages share a parcel up to these limits. As a request, it still fits the default limit of nginx.
_PARCEL_BYTES_MAX = 1_000_000
_PARCEL_MESSAGES_MAX = 4096
# Maximum number of a topic's parcels, including the one in flight.
_PARCELS_MAX = 3
# Maximum number of streams for publishing. Further topics and concurrent calls use requests.
_STREAMS_MAX = 32


@dataclass
class _Parcel:
    """Queued messages that are sent together."""

    done: Runtime
    """Stopped once the outcome is known."""
    payloads: list[bytes] = field(default_factory=list)
    size: int = 0
    is_sent: bool = False
    error: ThaneError | None = None

    def has_room(self, size: int) -> bool:
        return not self.is_sent and len(self.payloads) < _PARCEL_MESSAGES_MAX and self.size + size <= _PARCEL_BYTES_MAX

    async def wait(self) -> None:
        with suppress(ClosedError):
            while not self.done.is_stopped():
                await self.done.sleep(LONG_POLL)


class Publisher:
    """The streams and queues of one client in one process.

    A stream carries one batch at a time, so a broken connection leaves only that batch in doubt.
    """

    def __init__(self, transport: Transport) -> None:
        self._transport = transport
        self._opener = Opener(transport)
        # These sets need no lock, which a signal handler could not take, because their operations are atomic.
        self._idle: set[TopicStream] = set()
        self._calls: set[object] = set()
        self._lock = threading.RLock()
        # A topic has a queue while it is being sent, and after a failure until `flush` reports that.
        self._queues: dict[str, deque[_Parcel]] = {}

    def close_idle(self) -> None:
        self._idle.clear()

    async def publish(self, topic: str, payloads: list[bytes]) -> None:
        _request_size(payloads)
        if last := self._last(topic):
            await last.wait()
        await self._send(topic, payloads)

    async def enqueue(self, topic: str, payload: bytes) -> None:
        size = _request_size([payload])
        while oldest := self._try_enqueue(topic, payload, size):
            await oldest.wait()

    async def flush(self, topic: str) -> None:
        if last := self._last(topic):
            await last.wait()
            if last.error:
                with self._lock:
                    if (current := self._last(topic)) and current.error is last.error:
                        del self._queues[topic]
                raise last.error

    async def flush_all(self) -> None:
        """Wait for every topic, and raise the first error."""
        topics = list(self._queues)
        for last in filter(None, map(self._last, topics)):
            await last.wait()
        for topic in topics:
            await self.flush(topic)

    def _last(self, topic: str) -> _Parcel | None:
        with self._lock:
            queue = self._queues.get(topic)
            return queue[-1] if queue else None

    def _try_enqueue(self, topic: str, payload: bytes, size: int) -> _Parcel | None:
        """If the queue is full, return the parcel to wait for."""
        with self._lock:
            queue = self._queues.get(topic) or deque()
            if queue and (error := queue[0].error):
                raise ThaneError(f"an earlier message has failed, so call flush first: {error}", "invalid")
            if not queue or not queue[-1].has_room(size):
                if len(queue) >= _PARCELS_MAX:
                    return queue[0]
                queue.append(_Parcel(type(self._transport.runtime)()))
            queue[-1].payloads.append(payload)
            queue[-1].size += size
            if topic not in self._queues:
                self._transport.runtime.spawn(self._drain(topic, queue), f"thane topic {topic}", delays_exit=True)
                self._queues[topic] = queue
            return None

    async def _drain(self, topic: str, queue: deque[_Parcel]) -> None:
        try:
            while queue:
                with self._lock:
                    parcel = queue[0]
                    parcel.is_sent = True
                await self._send(topic, parcel.payloads)
                with self._lock:
                    queue.popleft()
                    if not queue:
                        self._queues.pop(topic, None)
                parcel.done.stop()
        except ThaneError as error:
            self._fail(topic, queue, error)
        except BaseException as error:
            # For example, the event loop has ended.
            self._fail(topic, queue, InDoubtError(f"publishing was interrupted by {error!r}", "in-doubt"))
            raise

    def _fail(self, topic: str, queue: deque[_Parcel], error: ThaneError) -> None:
        """Drop the later messages too, because they would leave a hole in the order."""
        with self._lock:
            for parcel in queue:
                parcel.payloads = []
                parcel.error = error
        log.warning("Queued messages for topic %r have failed: %s", topic, error)
        for parcel in queue:
            parcel.done.stop()

    async def _send(self, topic: str, payloads: list[bytes]) -> None:
        if len(payloads) <= FRAME_MESSAGES_MAX and await self._send_on_stream(topic, payloads):
            return
        body = payloads[0]
        if len(payloads) > 1:
            documents = [{"base64": b64encode(payload).decode()} for payload in payloads]
            body = JSONBody(json.dumps(documents, separators=(",", ":")).encode())
        await self._transport.call("POST", f"topics/{escape(topic)}/messages", body=body)

    async def _send_on_stream(self, topic: str, payloads: list[bytes]) -> bool:
        """Return False if no stream is available."""
        call = object()
        try:
            self._calls.add(call)
            stream = self._take_idle(topic)
            if not stream and len(self._idle) + len(self._calls) <= _STREAMS_MAX:
                stream = await self._opener.open(topic)
            if stream:
                await stream.publish(payloads)
                self._idle.add(stream)
            return stream is not None
        except ThaneError as error:
            self._opener.pause()
            if isinstance(error, InDoubtError):
                # If the agent's host has restarted, the other streams are dead too, but do not show it.
                self.close_idle()
            raise
        finally:
            self._calls.discard(call)

    def _take_idle(self, topic: str) -> TopicStream | None:
        """Also drop the streams of other topics that have been idle for long, so that they do not fill the limit."""
        for stream in list(self._idle):
            if stream.topic == topic or stream.connection.has_expired():
                # Another thread may have taken it.
                with suppress(KeyError):
                    self._idle.remove(stream)
                    if stream.topic == topic and stream.connection.is_alive():
                        return stream
        return None


def _request_size(payloads: list[bytes]) -> int:
    """Return the size of the payloads in JSON. The limits are the same with and without a stream."""
    size = 1
    for length in map(len, payloads):
        if length > _MESSAGE_BYTES_MAX:
            raise ThaneError(f"a message has {length} bytes, but the limit is {_MESSAGE_BYTES_MAX}", "invalid")
        size += len('{"base64":""},') + (length + 2) // 3 * 4
    # The agent may close the connection before it has read a larger body, which would leave the write in doubt.
    if size > BODY_BYTES_MAX:
        problem = f"the request has {size} bytes, but the maximum is {BODY_BYTES_MAX}"
        raise ThaneError(f"{problem}: publish fewer messages per call", "invalid")
    return size
