"""The asyncio client. It shares the protocol with the blocking one, so these tests cover waiting and cancellation."""

import asyncio
import inspect
from collections.abc import Awaitable, Callable
from functools import partial, wraps
from typing import Any

from cluster import LONG_LEASE, PATIENCE, Agent, Background, ClusterTest, a, dev, retry, wait_for_waiters

import thane
from thane import InDoubtError, UnavailableError, aio


def on_both_agents(test: Callable[[Any, Agent, aio.Client], Awaitable[None]]) -> Callable[[ClusterTest], None]:
    async def run(case: ClusterTest, agent: Agent) -> None:
        async with aio.Client(agent.url, agent.token, **agent.tls) as client:
            await asyncio.wait_for(test(case, agent, client), PATIENCE)

    @wraps(test, assigned=["__name__"])
    def run_on_both(case: ClusterTest) -> None:
        for agent in [dev, a]:
            with case.subTest(agent.url):
                asyncio.run(run(case, agent))

    return run_on_both


class Asyncio(ClusterTest):
    def test_both_clients_have_the_same_methods(self) -> None:
        for name in aio.__all__:
            blocking, asynchronous = (inspect.getmembers(getattr(it, name), callable) for it in [thane, aio])
            methods = [{name for name, _ in members if name[0] != "_"} for members in [blocking, asynchronous]]
            self.assertEqual(methods[0] - {"send", "throw"}, methods[1])

    @on_both_agents
    async def test_concurrent_requests_get_their_own_responses(self, agent: Agent, client: aio.Client) -> None:
        values = {f"concurrent/{number}": bytes([number]) * 1000 * number for number in range(30)}
        await asyncio.gather(*(client.store.put(key, value) for key, value in values.items()))
        entries = await asyncio.gather(*map(client.store.get, values))
        self.assertEqual({entry.key: entry.value for entry in entries if entry}, values)

    @on_both_agents
    async def test_a_batch_is_published(self, agent: Agent, client: aio.Client) -> None:
        await client.create_topic("aio-batch")
        await client.publish_many("aio-batch", ["1", "2"])
        async with client.subscribe("aio-batch") as messages:
            self.assertEqual([(await anext(messages)).payload for _ in range(2)], [b"1", b"2"])

    @on_both_agents
    async def test_queued_and_concurrent_messages_arrive_once(self, agent: Agent, client: aio.Client) -> None:
        await client.create_topic("aio-queued")
        for number in range(100):
            await client.publish_async("aio-queued", str(number))
        # There are more calls than streams.
        await asyncio.gather(*(client.publish("aio-queued", str(number)) for number in range(100, 150)))
        await client.flush("aio-queued")
        async with client.subscribe("aio-queued") as messages:
            numbers = [int((await anext(messages)).payload) for _ in range(150)]
        self.assertEqual(numbers[:100] + sorted(numbers[100:]), list(range(150)))

    @on_both_agents
    async def test_canceled_reads_lose_nothing(self, agent: Agent, client: aio.Client) -> None:
        await client.create_topic("canceled")
        subscription = client.subscribe("canceled", start="now", cursor_file=agent.directory / "canceled.cursor")
        async with subscription as messages, client.store.watch("canceled/") as changes:
            received: list[bytes | None] = []
            for number in range(20):
                await client.publish("canceled", str(number))
                await client.store.put(f"canceled/{number}", str(number))
                # Each round cancels the reads at a later step.
                message, change = asyncio.create_task(messages.__anext__()), asyncio.create_task(changes.__anext__())
                for _ in range(number * 2):
                    await asyncio.sleep(0)
                message.cancel()
                change.cancel()
                await asyncio.wait([message, change])
                received.append((await anext(messages) if message.cancelled() else message.result()).payload)
                received.append((await anext(changes) if change.cancelled() else change.result()).value)
        self.assertEqual(received, [str(number // 2).encode() for number in range(40)])

    @on_both_agents
    async def test_canceled_tasks_give_up_their_locks_and_services(self, agent: Agent, client: aio.Client) -> None:
        is_working = asyncio.Event()

        async def work() -> None:
            async with (
                client.services.register("canceled", ttl=LONG_LEASE),
                client.lock("canceled", lease=LONG_LEASE) as lock,
            ):
                is_working.set()
                await lock.lost.wait()

        worker = asyncio.create_task(work())
        await is_working.wait()
        waiter = asyncio.create_task(client.lock("canceled", lease=LONG_LEASE))
        await asyncio.to_thread(wait_for_waiters, agent, "canceled", 1)
        self.assertTrue(await client.services.lookup("canceled"))
        for task in [waiter, worker]:
            task.cancel()
            with self.assertRaises(asyncio.CancelledError):
                await task
            await asyncio.to_thread(wait_for_waiters, agent, "canceled", 0)
        self.assertIsNone(retry(partial(agent.client.holder, "canceled")))
        self.assertEqual(await client.services.lookup("canceled"), [])

    @on_both_agents
    async def test_another_thread_can_close_the_client(self, agent: Agent, client: aio.Client) -> None:
        watch = client.services.watch("nothing")
        self.assertEqual(await anext(watch), [])
        asyncio.get_running_loop().call_later(0.05, Background, client.close)
        # The long poll would last 25 s.
        self.assertIsNone(await asyncio.wait_for(anext(watch, None), 20))

    def test_a_silent_agent_times_out(self) -> None:
        # The client is not tied to one event loop.
        client = aio.Client(dev.url, timeout=0.2)
        retry(lambda: asyncio.run(client.members()))
        with dev.paused():
            self.assertRaises(InDoubtError, asyncio.run, client.store.put("silent", "1"))
            self.assertRaises(UnavailableError, asyncio.run, client.members())
