"""The application of docs/tutorials/application.md. Run several in one directory: python shop.py PORT"""

import asyncio
import signal
import sqlite3
import sys
from collections.abc import Awaitable, Callable
from contextlib import closing, suppress
from functools import lru_cache

from thane import Check, ConflictError, Delete, InDoubtError, Put, UnavailableError
from thane.aio import Client

HOST = "127.0.0.1"
PORT = int(sys.argv[1])

thane = Client()
flags: dict[str, bytes | None] = {}
has_flags = asyncio.Event()
database = sqlite3.connect("shop.db", isolation_level=None)
database.execute("CREATE TABLE IF NOT EXISTS prices (item TEXT PRIMARY KEY, price TEXT)")


@lru_cache
def price(item: str) -> str:
    row = database.execute("SELECT price FROM prices WHERE item = ?", [item]).fetchone()
    return str(row[0]) if row else "unknown"


async def respond(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Answer GET /ITEM. A real application would use a web framework."""
    with closing(writer), suppress(asyncio.IncompleteReadError):
        request = await reader.readuntil(b"\r\n\r\n")
        item = request.split()[1].decode().removeprefix("/")
        note = " (sale)" if flags.get("shop/flags/sale") == b"on" else ""
        writer.write(f"HTTP/1.0 200 OK\r\n\r\n{item}: {price(item)}{note}\n".encode())


async def serve() -> None:
    await has_flags.wait()
    async with await asyncio.start_server(respond, HOST, PORT):
        try:
            async with thane.services.register("shop", address=HOST, port=PORT):
                await asyncio.Future()  # Waits until this task is canceled.
        finally:
            await asyncio.sleep(1)  # Serves the callers that have not seen the deregistration yet.


async def follow_flags() -> None:
    async for change in thane.consistent.watch("shop/flags/", stale=True, on_ready=has_flags.set):
        flags[change.key] = change.value


async def invalidate() -> None:
    async with thane.subscribe("shop-prices", start="now", on_gap=lambda _: price.cache_clear()) as messages:
        price.cache_clear()  # Prices may have changed before the subscription began.
        async for _ in messages:
            price.cache_clear()


async def work() -> None:
    async for job in thane.consistent.watch("shop/todo/"):
        if job.value is None or job.version is None:
            continue
        claim = job.key.replace("/todo/", "/doing/", 1)
        with suppress(ConflictError):  # Another worker has the job.
            versions = await thane.transact([Check(job.key, job.version), Delete(job.key), Put(claim, job.value)])
            item, _, amount = job.value.decode(errors="replace").partition("=")
            database.execute("REPLACE INTO prices VALUES (?, ?)", [item, amount])
            await thane.publish("shop-prices", item)
            await thane.consistent.delete(claim, cas=versions[claim])
            await thane.store.count("shop/jobs-done")


async def lead() -> None:
    async with thane.lock("shop-leader", value=str(PORT)) as lock:
        while True:
            claims = await thane.consistent.list("shop/doing/")
            if await lock.lost.wait(5):
                return
            for claim in claims:
                job = Put(claim.key.replace("/doing/", "/todo/", 1), claim.value)
                with suppress(ConflictError):  # The job is done, or the lock is lost.
                    await lock.transact([Check(claim.key, claim.version), Delete(claim.key), job])


async def repeat(task: Callable[[], Awaitable[None]]) -> None:
    while True:
        try:
            await task()
        except (UnavailableError, InDoubtError) as error:
            print(f"Restarting {task.__name__}: {error}", file=sys.stderr)
            await asyncio.sleep(1)


async def main() -> None:
    server = asyncio.create_task(serve())
    tasks = [server, *(asyncio.create_task(repeat(task)) for task in [follow_flags, invalidate, work, lead])]
    for number in [signal.SIGINT, signal.SIGTERM]:
        asyncio.get_running_loop().add_signal_handler(number, server.cancel)
    try:
        with suppress(asyncio.CancelledError):
            await next(asyncio.as_completed(tasks))  # Waits for the server's end, or for a permanent error.
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)


asyncio.run(main())
