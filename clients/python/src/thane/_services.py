"""Registering and finding services, through the agent's Consul API."""

import json
import math
import os
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Any

from ._errors import TRANSIENT, ClosedError, InDoubtError, NotFoundError, ThaneError
from ._opening import Opening
from ._runtime import now
from ._streams import Stream, Watch
from ._transport import LONG_POLL, Backoff, Transport, duration, escape, log

_TTL_MIN = 1.0
# The time after which the agent removes the critical instance of a process that did not deregister.
_REMOVE_AFTER = "10m"


@dataclass(frozen=True)
class Instance:
    """A healthy instance of a service."""

    name: str
    id: str
    """Identifies the instance among the services of its member."""
    member: str
    address: str
    """The address that the instance registered, or else its member's address."""
    port: int
    tags: list[str]
    meta: dict[str, str]


class Registration:
    """A registered instance. It sends heartbeats, and registers again if the agent has lost it."""

    id: str
    error: ThaneError | None
    """The reason why the latest heartbeat failed, or None if it succeeded."""

    def __init__(self, transport: Transport, definition: dict[str, Any], ttl: float) -> None:
        self.id = definition["ID"]
        self.error = None
        self._transport = transport
        self._heartbeats = transport.detached()
        self._definition = json.dumps(definition).encode()
        self._ttl = ttl
        self._process = os.getpid()
        self._backoff = Backoff(f"the registration of {self.id!r}", maximum=min(ttl / 3, 5.0))

    async def deregister(self) -> None:
        """Remove the instance. If the agent cannot be reached, the instance becomes critical after its TTL.

        In a forked child, this does nothing.
        """
        if self._process == os.getpid() and not self._heartbeats.runtime.is_stopped():
            self._heartbeats.runtime.stop()
            path = f"/v1/agent/service/deregister/{escape(self.id)}"
            await self._transport.clean_up(f"the deregistration of {self.id!r}", "PUT", path, self._ttl)

    async def _start(self, timeout: float) -> "Registration":
        transport = self._transport.closable()
        transport.runtime.check()
        deadline = now() + timeout
        # The requests that may have taken effect. Without any, the ID may belong to another process.
        in_doubt = 0
        try:
            while True:
                try:
                    in_doubt += 1
                    await self._register(transport)
                    break
                except ThaneError as error:
                    if not isinstance(error, InDoubtError | ClosedError):
                        in_doubt -= 1
                    if not isinstance(error, TRANSIENT) or now() >= deadline:
                        raise
                    await transport.runtime.sleep(self._backoff.next_delay(error))
        except BaseException:
            if in_doubt:
                await self.deregister()
            raise
        self._heartbeats.runtime.spawn(self._keep_alive(), f"thane service {self.id}")
        return self

    async def _register(self, transport: Transport) -> None:
        await transport.call("PUT", "/v1/agent/service/register", {"replace-existing-checks": "true"}, self._definition)

    async def _keep_alive(self) -> None:
        with suppress(ClosedError):
            while True:
                if self.error:
                    # Even a denial can pass: an agent that has lost its disk learns the tokens again.
                    await self._heartbeats.runtime.sleep(self._backoff.next_delay(self.error))
                else:
                    self._backoff.reset()
                    await self._heartbeats.runtime.sleep(self._ttl / 3)
                try:
                    await self._beat()
                    self.error = None
                except ThaneError as error:
                    self._heartbeats.runtime.check()
                    self.error = error

    async def _beat(self) -> None:
        try:
            await self._heartbeats.call("PUT", f"/v1/agent/check/pass/service:{escape(self.id)}", timeout=self._ttl)
        except NotFoundError:
            log.warning("The agent has lost the service %r; registering it again", self.id)
            await self._register(self._heartbeats)


class Services:
    """Service discovery: `Client.services`."""

    def __init__(self, transport: Transport) -> None:
        self._transport = transport

    def register(
        self,
        name: str,
        *,
        port: int = 0,
        address: str = "",
        id: str | None = None,
        tags: Sequence[str] = (),
        meta: Mapping[str, str] | None = None,
        ttl: float = 10.0,
        timeout: float | None = None,
    ) -> Opening[Registration]:
        """Register a healthy instance, and keep it registered. Use the result as a context manager.

        If this process dies, the instance becomes critical after `ttl` seconds. `address` defaults to the member's
        address, and `id` to NAME:PORT. While the agent is unavailable, retry for `timeout` seconds, or forever.
        """
        if ttl < _TTL_MIN:
            raise ValueError(f"the TTL is {ttl} s, but must be at least {_TTL_MIN:g} s")
        definition = {
            "Name": name,
            "ID": id or f"{name}:{port}",
            "Address": address,
            "Port": port,
            "Tags": _tags(tags),
            "Meta": dict(meta or {}),
            "Check": {"TTL": duration(ttl), "Status": "passing", "DeregisterCriticalServiceAfter": _REMOVE_AFTER},
        }
        registration = Registration(self._transport, definition, ttl)
        return Opening(registration._start(math.inf if timeout is None else timeout), Registration.deregister)

    async def lookup(self, name: str, *, tags: Sequence[str] = ()) -> list[Instance]:
        """List the instances that pass all their checks and have all these tags, sorted by member and ID."""
        instances, _index = await _query(self._transport, name, _tags(tags), None)
        return instances

    def watch(self, name: str, *, tags: Sequence[str] = ()) -> Stream[list[Instance]]:
        """Yield the result of `lookup`, now and after each change."""
        return Watch(self._transport, f"the service {name!r}", partial(_follow, name, _tags(tags)))


def _tags(tags: Sequence[str]) -> list[str]:
    if isinstance(tags, str):
        raise TypeError(f"tags must be a list, such as [{tags!r}]")
    return list(tags)


async def _follow(name: str, tags: list[str], transport: Transport, backoff: Backoff) -> AsyncIterator[list[Instance]]:
    index = None
    while True:
        instances, index = await _query(transport, name, tags, index)
        backoff.reset()
        yield instances


async def _query(transport: Transport, name: str, tags: list[str], index: str | None) -> tuple[list[Instance], str]:
    """With an index, wait until the result differs from the one that had this index."""
    query = {"passing": "true", "tag": tags, "index": index, "wait": index and duration(LONG_POLL)}
    # The agent adds up to a sixteenth to the wait.
    timeout = transport.timeout + (LONG_POLL * 17 / 16 if index else 0)
    entries, headers = await transport.exchange("GET", f"/v1/health/service/{escape(name)}", query, b"", timeout)
    instances = [_instance(entry["Node"], entry["Service"]) for entry in entries]
    return sorted(instances, key=lambda instance: (instance.member, instance.id)), headers["x-consul-index"]


def _instance(node: Any, service: Any) -> Instance:
    return Instance(
        name=service["Service"],
        id=service["ID"],
        member=node["Node"],
        address=service["Address"] or node["Address"],
        port=service.get("Port", 0),
        tags=service["Tags"] or [],
        meta=service["Meta"] or {},
    )
