"""Listing and watching members."""

from collections.abc import AsyncIterator, Mapping
from dataclasses import dataclass

from ._transport import Backoff, Query, Transport

_EVENTS = {"filter": "member-join,member-leave,member-failed,member-update,member-reap", "immediate": "true"}
# Seconds between an event and the next listing, so that a burst of events costs only a few listings.
_SETTLE = 0.1


@dataclass(frozen=True)
class Member:
    """A member of the cluster. `status` is "alive", "leaving", "left" or "failed"."""

    name: str
    addr: str
    status: str
    tags: dict[str, str]


def member_filter(name: str | None, status: str | None, tags: Mapping[str, str] | None) -> Query:
    return {"name": name, "status": status, "tag": [f"{key}={pattern}" for key, pattern in (tags or {}).items()]}


async def list_members(transport: Transport, query: Query) -> list[Member]:
    found = (await transport.call("GET", "members", query))["members"] or []
    members = [Member(member["name"], member["addr"], member["status"], member["tags"]) for member in found]
    return sorted(members, key=lambda member: member.name)


async def follow_members(query: Query, transport: Transport, backoff: Backoff) -> AsyncIterator[list[Member]]:
    while True:
        # The stream opens first, so that no change is missed. Closing it discards the rest of a burst.
        with await transport.stream("events", _EVENTS) as events:
            yield await list_members(transport, query)
            backoff.reset()
            await events.next()
        await transport.runtime.sleep(_SETTLE)
