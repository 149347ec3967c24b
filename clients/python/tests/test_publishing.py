"""Topic streams, their fallback to requests, and queued messages."""

import subprocess
import sys
from unittest import mock
from urllib.request import ProxyHandler, build_opener

from cluster import PATIENCE, Background, ClusterTest, a, b, cluster, dev, retry, take, wait_for

from thane import Client, InDoubtError, NotFoundError, ThaneError
from thane._connection import Connection
from thane._transport import Transport


def read(client: Client, topic: str, count: int) -> list[bytes]:
    with client.subscribe(topic) as messages:
        return [message.payload for message in take(messages, count).result()]


class Publishing(ClusterTest):
    def check_order(self, client: Client, topic: str) -> None:
        sent = [b"%d" % number for number in range(5000)] + [b"", bytes(1 << 20)]
        for payload in sent:
            client.publish_async(topic, payload)
        client.publish(topic, "last")
        client.flush(topic)
        self.assertTrue(read(client, topic, len(sent) + 1) == [*sent, b"last"])

    def test_a_stream_replaces_requests(self) -> None:
        if b"thane_http_topic_streams" not in build_opener(ProxyHandler({})).open(f"{dev.url}/metrics").read():
            self.skipTest("the agent has no topic streams")
        for client in [Client(dev.unix), a.connect()]:
            client.create_topic("streamed")
            with mock.patch.object(Transport, "call", side_effect=AssertionError):
                self.check_order(client, "streamed")

    def test_requests_take_over_if_a_proxy_removes_the_upgrade(self) -> None:
        request = Connection.request
        upgrades: list[str] = []

        async def stripped(self: Connection, method: str, target: str, headers: dict[str, str], body: bytes) -> None:
            if "Upgrade" in headers:
                upgrades.append(headers.pop("Upgrade"))
            await request(self, method, target, headers, body)

        dev.client.create_topic("stripped")
        with mock.patch.object(Connection, "request", stripped):
            self.check_order(dev.connect(), "stripped")
        self.assertEqual(len(upgrades), 2)

    def test_flush_reports_a_failure_and_nothing_is_published_after_it(self) -> None:
        client = dev.connect()
        with self.assertRaisesRegex(ThaneError, "call flush"):
            wait_for("a rejection", lambda: client.publish_async("flushed", "1"))
        client.create_topic("flushed")
        self.assertRaises(NotFoundError, client.flush, "flushed")
        with self.assertRaises(NotFoundError), client:
            client.publish_async("never-created", "2")
            client.publish_async("flushed", "3")
        self.assertEqual(read(dev.client, "flushed", 1), [b"3"])

    def test_unacknowledged_messages_are_in_doubt(self) -> None:
        dev.client.create_topic("doubted")
        client = dev.connect(timeout=1)
        retry(lambda: client.publish("doubted", "1"))
        with dev.paused():
            client.publish_async("doubted", "2")
            self.assertRaises(InDoubtError, Background(lambda: client.flush("doubted")).result)

    def test_queued_messages_are_sent_before_the_process_exits(self) -> None:
        program = """if True:
            import thane
            client = thane.Client()
            for number in range(500):
                client.publish_async("exiting", str(number))
        """
        dev.client.create_topic("exiting")
        subprocess.run([sys.executable, "-c", program], env=dev.environment(), check=True, timeout=PATIENCE)
        self.assertEqual(read(dev.client, "exiting", 500)[-1], b"499")

    def test_a_forked_child_does_not_repeat_queued_messages(self) -> None:
        program = """if True:
            import os, sys, thane
            with thane.Client() as client:
                client.publish("forked", "1")
                client.publish_async("forked", "2")
                if os.fork() == 0:
                    client.publish_async("forked", "3")
                    sys.exit()
                assert os.wait()[1] == 0
                client.publish("forked", "4")
        """
        dev.client.create_topic("forked")
        subprocess.run([sys.executable, "-Wignore", "-c", program], env=dev.environment(), check=True, timeout=PATIENCE)
        self.assertEqual(sorted(read(dev.client, "forked", 4)), [b"1", b"2", b"3", b"4"])

    def test_saving_per_batch_resumes_within_a_batch_on_another_agent(self) -> None:
        path = cluster.directory / "per-batch.cursor"
        a.client.create_topic("per-batch")
        a.client.publish_many("per-batch", list("1234"))
        read(b.client, "per-batch", 4)
        with a.client.subscribe("per-batch", cursor_file=path, save_per_batch=True) as messages:
            take(messages, 3).result()
            self.assertEqual(path.read_text(), "oldest\n")
        resumed = take(b.client.subscribe("per-batch", cursor_file=path, on_gap=self.fail), 2).result()
        self.assertEqual([(it.payload, it.redelivered) for it in resumed], [(b"3", True), (b"4", False)])
