"""Registers itself, finds its peers, elects a leader and follows a key. Run several: python peer.py PORT"""

import asyncio
import signal
import sys
from contextlib import suppress

from thane.aio import Client


async def find_peers(thane: Client, port: str) -> None:
    async for peers in thane.services.watch("peer"):
        print(f"{port} peers: {len(peers)}", flush=True)


async def follow_key(thane: Client, port: str) -> None:
    async for change in thane.keys.watch("config/color"):
        print(f"{port} color: {(change.value or b'').decode()}", flush=True)


async def follow_leader(thane: Client, port: str) -> None:
    async for holder in thane.watch_holder("peer-leader"):
        print(f"{port} leader: {holder.value.decode() if holder else ''}", flush=True)


async def campaign(thane: Client, port: str) -> None:
    while True:
        async with thane.lock("peer-leader", lease=10, value=port) as lock:
            print(f"{port} role: leader", flush=True)
            await lock.lost.wait()  # Do the leader's work until then.
            print(f"{port} role: follower", flush=True)


async def run(port: str) -> None:
    async with Client() as thane, thane.services.register("peer", port=int(port)):
        tasks = [asyncio.create_task(task(thane, port)) for task in [find_peers, follow_key, follow_leader, campaign]]
        try:
            await next(asyncio.as_completed(tasks))  # A task ends only with a permanent error.
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks)  # Lets the leader release its lock.


async def main(port: str) -> None:
    running = asyncio.create_task(run(port))
    for number in [signal.SIGINT, signal.SIGTERM]:
        asyncio.get_running_loop().add_signal_handler(number, running.cancel)
    with suppress(asyncio.CancelledError):
        await running


asyncio.run(main(sys.argv[1]))
