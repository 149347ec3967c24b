"""Registering and finding services."""

import math
from collections.abc import AsyncIterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from ._errors import DeniedError
from ._opening import Opening
from ._registration import Registration
from ._runtime import now
from ._streams import Stream, Watch
from ._transport import LONG_POLL, Backoff, Transport, duration, escape, log

# Minimum number of seconds between two warnings about hidden instances.
_WARNING_INTERVAL = 60.0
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


class Services:
    """Service discovery: `Client.services`."""

    def __init__(self, transport: Transport) -> None:
        self._transport = transport
        self._warning_due = 0.0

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
        http: str = "",
        tcp: str = "",
        timeout: float | None = None,
    ) -> Opening[Registration]:
        """Register a healthy instance, and keep it registered. Use the result as a context manager.

        The instance becomes critical as soon as this process dies, or after `ttl` seconds if the process hangs or the
        agent is remote. With `http` (a URL) or `tcp` (HOST:PORT), the agent also probes it three times per TTL.

        `address` defaults to the member's address, and `id` to NAME:PORT. The newest registration owns the ID. While
        the agent is unavailable, retry for `timeout` seconds, or forever.
        """
        if ttl < _TTL_MIN:
            raise ValueError(f"the TTL is {ttl} s, but must be at least {_TTL_MIN:g} s")
        id = id or f"{name}:{port}"
        heartbeat = {
            "CheckID": f"service:{id}",
            "TTL": duration(ttl),
            "Status": "passing",
            "DeregisterCriticalServiceAfter": _REMOVE_AFTER,
        }
        probes = [
            {"CheckID": f"service:{id}:{kind.lower()}", kind: target, "Interval": duration(ttl / 3)}
            for kind, target in [("HTTP", http), ("TCP", tcp)]
            if target
        ]
        definition = {
            "Name": name,
            "ID": id,
            "Address": address,
            "Port": port,
            "Tags": _tags(tags),
            "Meta": dict(meta or {}),
            "Checks": [heartbeat, *probes],
        }
        registration = Registration(self._transport, definition, ttl)
        return Opening(registration._start(math.inf if timeout is None else timeout), Registration.deregister)

    async def lookup(self, name: str, *, tags: Sequence[str] = ()) -> list[Instance]:
        """List the instances that pass all their checks and have all these tags, sorted by member and ID.

        Raise `DeniedError` if the token may read none of them, and log a warning if it may read only some.
        """
        instances, _index = await self._query(self._transport, name, _tags(tags), None, is_first=True)
        return instances

    def watch(self, name: str, *, tags: Sequence[str] = ()) -> Stream[list[Instance]]:
        """Yield the result of `lookup`, now and after each change."""
        wanted = _tags(tags)
        is_first = True

        async def follow(transport: Transport, backoff: Backoff) -> AsyncIterator[list[Instance]]:
            nonlocal is_first
            index = None
            while True:
                instances, index = await self._query(transport, name, wanted, index, is_first=is_first)
                is_first = False
                backoff.reset()
                yield instances

        return Watch(self._transport, f"the service {name!r}", follow)

    async def _query(
        self, transport: Transport, name: str, tags: list[str], index: str | None, *, is_first: bool
    ) -> tuple[list[Instance], str]:
        """With an index, wait until the result differs from the one that had this index."""
        query = {"passing": "true", "tag": tags, "index": index, "wait": index and duration(LONG_POLL)}
        # The agent adds up to a sixteenth to the wait.
        timeout = transport.timeout + (LONG_POLL * 17 / 16 if index else 0)
        entries, headers = await transport.exchange("GET", f"/v1/health/service/{escape(name)}", query, b"", timeout)
        if headers.get("x-consul-results-filtered-by-acls") == "true":
            problem = f"instances of {name!r} are hidden: the token needs read access to the service and their nodes"
            # A running watch must outlast a restart of the only instances that it can see.
            if is_first and not entries:
                raise DeniedError(f"all {problem}", "denied")
            if now() >= self._warning_due:
                self._warning_due = now() + _WARNING_INTERVAL
                log.warning("Some %s", problem)
        instances = [_instance(entry["Node"], entry["Service"]) for entry in entries]
        return sorted(instances, key=lambda instance: (instance.member, instance.id)), headers["x-consul-index"]


def _tags(tags: Sequence[str]) -> list[str]:
    if isinstance(tags, str):
        raise TypeError(f"tags must be a list, such as [{tags!r}]")
    return list(tags)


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
