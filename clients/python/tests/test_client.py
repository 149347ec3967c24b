"""Tests against real agents. THANE_PROGRAM is the path of the agent binary."""

import logging
import os
import re
import shutil
import subprocess
import sys
import time
import unittest
from functools import partial
from pathlib import Path
from unittest import mock

from cluster import PATIENCE, ROOT_TOKEN, Agent, Background, Cluster, retry, take, wait_for

from thane import (
    Client,
    ConflictError,
    DeniedError,
    Gap,
    InDoubtError,
    Lock,
    Message,
    NotFoundError,
    ThaneError,
    UnavailableError,
)

MANUAL = Path(__file__).absolute().parents[3] / "docs/how-to/clients.md"

# For locks that must survive any stall of the machine.
LONG_LEASE = 600.0
# For locks whose lease must run out during the test.
SHORT_LEASE = 6.0

cluster = Cluster()
a, b, c = cluster.agents


def setUpModule() -> None:
    logging.getLogger("thane").addHandler(logging.NullHandler())
    unittest.addModuleCleanup(cluster.stop)
    cluster.start()


def payloads(messages: list[Message]) -> list[bytes]:
    return [message.payload for message in messages]


def wait_for_topic(agent: Agent, topic: str, count: int) -> None:
    take(agent.client.subscribe(topic), count).result()


def wait_for_waiters(lock: str, count: int) -> None:
    wait_for(f"{count} waiters", lambda: len(c.client.consistent.list(f"waiters/locks/{lock}@")) == count)


class ClusterTest(unittest.TestCase):
    def setUp(self) -> None:
        cluster.settle()


class Requests(ClusterTest):
    def test_members_are_filtered(self) -> None:
        wait_for("three members", lambda: len(a.client.members(status="alive")) == 3)
        [member] = a.client.members(tags={"role": ".*-b"})
        self.assertEqual((member.name, member.addr, member.tags), ("b", b.gossip, {"role": "role-b"}))
        self.assertEqual(a.client.members(name="nobody"), [])

    def test_settings_come_from_the_environment(self) -> None:
        consul = {"CONSUL_HTTP_ADDR": a.unix, "CONSUL_HTTP_TOKEN": ROOT_TOKEN}
        with mock.patch.dict(os.environ, consul, clear=True):
            self.assertTrue(Client().members())
            os.environ["THANE_TOKEN"] = "wrong"
            self.assertRaises(ThaneError, Client().members)
        for address in ["ftp://host", "host:port", "unix://relative/path", "host:8500/v1"]:
            self.assertRaises(ValueError, Client, address)

    def test_a_write_is_in_doubt_only_if_it_was_sent(self) -> None:
        impatient = Client(a.http, ROOT_TOKEN, timeout=0.5)
        with a.paused():
            self.assertRaises(InDoubtError, impatient.kv.put, "sent", "1")
            self.assertRaises(UnavailableError, impatient.kv.get, "sent")
        with a.killed():
            self.assertRaises(UnavailableError, impatient.kv.put, "unsent", "1")
        self.assertIsNone(retry(lambda: a.client.kv.get("unsent")))

    def test_a_revoked_token_ends_subscriptions_watches_and_locks(self) -> None:
        client = cluster.create_token("revoked")
        client.create_topic("revoked")
        client.publish("revoked", "1")
        client.kv.put("revoked", "1")
        messages, changes = client.subscribe("revoked"), client.kv.watch("revoked")
        take(messages).result()
        take(changes).result()
        with client.lock("revoked", lease=SHORT_LEASE) as lock:
            message, change = take(messages), take(changes)
            cluster.revoke_token("revoked")
            self.assertRaises(DeniedError, message.result)
            self.assertRaises(DeniedError, change.result)
            self.assertTrue(lock.lost.wait(PATIENCE))
        self.assertRaises(DeniedError, client.lock, "revoked")

    def test_the_examples_of_the_manual_run(self) -> None:
        [(program, output)] = re.findall(r"```python\n(.*?)```\n\n```text\n(.*?)```", MANUAL.read_text(), re.DOTALL)
        wait_for("three members", lambda: len(a.client.members(status="alive")) == 3)
        environment = {**os.environ, "THANE_HTTP_ADDR": a.http, "THANE_TOKEN": ROOT_TOKEN}
        command = [sys.executable, "-c", program]
        printed = subprocess.check_output(command, cwd=cluster.directory, env=environment, text=True, timeout=PATIENCE)
        self.assertEqual(printed, output)


class Keys(ClusterTest):
    def test_keys_round_trip_and_check_versions(self) -> None:
        key = "trip/../a b?c#d%2F+é/"
        for keys in [a.client.kv, a.client.consistent]:
            self.assertIsNone(retry(partial(keys.get, key)))
            for value in [b"", b'{"text": "a"}', b"\xff\x00"]:
                retry(partial(keys.put, key, value))
                [entry] = retry(partial(keys.list, "trip/"))
                self.assertEqual((entry.key, entry.value), (key, value))
                self.assertEqual(retry(partial(keys.get, key)), entry)
            self.assertRaises(ConflictError, retry, partial(keys.put, key, "new", cas="0"))
            self.assertRaises(ValueError, keys.put, key, "new", cas="")
            retry(partial(keys.delete, key, cas=entry.version))
            self.assertIsNone(retry(partial(keys.get, key)))

    def test_counters_are_json_and_keys_expire(self) -> None:
        a.run("kv", "count", "-by=2", "visits")
        self.assertEqual([entry.value for entry in a.client.kv.list("visits")], [b"2"])
        a.client.kv.put("brief", "1", ttl=0.05)
        wait_for("the key to expire", lambda: a.client.kv.get("brief") is None)

    def test_a_watch_reports_what_changed_while_its_agent_was_down(self) -> None:
        spaces = [(a.client.kv, b.client.kv), (a.client.consistent, b.client.consistent)]
        for near, far in spaces:
            for key in ["w/changed", "w/deleted", "w/same"]:
                retry(partial(near.put, key, "old"))
            wait_for("replication", partial(far.get, "w/deleted"))
            wait_for("replication", partial(far.get, "w/changed"))
        watches = [near.watch("w/") for near, _ in spaces]
        for watch in watches:
            self.assertEqual([change.value for change in take(watch, 3).result()], [b"old"] * 3)
        cluster.leader()
        with a.killed():
            for _, far in spaces:
                retry(partial(far.put, "w/changed", "new"))
                retry(partial(far.delete, "w/deleted"))
        # The deletion must arrive before the watch reconnects, or the stream would report it as an ordinary change.
        wait_for("the deletion", lambda: a.client.kv.get("w/deleted") is None)
        for watch, (near, _) in zip(watches, spaces, strict=True):
            changes = {change.key: change.value for change in take(watch, 2).result()}
            self.assertEqual(changes, {"w/changed": b"new", "w/deleted": None})
            retry(partial(near.delete, "w/same"))
            self.assertEqual([(change.key, change.value) for change in take(watch).result()], [("w/same", None)])
            watch.close()

    def test_a_wiped_agent_that_is_cut_off_does_not_make_keys_look_deleted(self) -> None:
        agent = Agent("wiped", cluster.directory)
        (agent.directory / "auth.toml").write_text(f'rpc_auth = "{ROOT_TOKEN}"')
        agent.flags = ["-config-file=auth.toml"]
        self.addCleanup(agent.kill)
        agent.start()
        agent.client.kv.put("old", "1")
        watch = agent.client.kv.watch()
        take(watch).result()
        with agent.killed():
            shutil.rmtree(agent.directory / "data")
            agent.flags.append(f"-retry-join={Agent('absent', cluster.directory).gossip}")
        for key in ["first", "second"]:
            retry(partial(agent.client.kv.put, key, "1"))
            self.assertEqual([change.key for change in take(watch).result()], [key])
        watch.close()


class Topics(ClusterTest):
    def test_a_subscription_survives_the_death_of_its_agent(self) -> None:
        gaps: list[Gap] = []
        messages = a.client.subscribe("killed", start="now", on_gap=gaps.append)
        first = take(messages, 5)
        self.assertRaises(NotFoundError, b.client.publish, "killed", "too early")
        b.client.create_topic("killed")
        sent = [bytes([255, number]) for number in range(15)]
        for payload in sent[:5]:
            b.client.publish("killed", payload)
        received = first.result()
        rest = take(messages, 10)
        with a.killed():
            for payload in sent[5:10]:
                b.client.publish("killed", payload)
        for payload in sent[10:]:
            b.client.publish("killed", payload)
        self.assertEqual(payloads(received + rest.result()), sent)
        self.assertEqual(gaps, [])

    def test_a_cursor_file_resumes_on_another_agent_and_marks_the_repeat(self) -> None:
        path = cluster.directory / "resumed.cursor"
        gaps: list[Gap] = []
        a.client.create_topic("resumed", keep_age="1h")
        a.client.publish("resumed", "0")
        messages = a.client.subscribe("resumed", start="now", cursor_file=path, on_gap=gaps.append)
        for payload in "123":
            a.client.publish("resumed", payload)
        received = take(messages, 2).result()
        wait_for_topic(b, "resumed", 4)
        received += take(b.client.subscribe("resumed", cursor_file=path, on_gap=gaps.append), 2).result()
        self.assertEqual(payloads(received), [b"1", b"2", b"2", b"3"])
        self.assertEqual([message.redelivered for message in received], [False, False, True, False])
        self.assertEqual(gaps, [])

        path.write_text("damaged\n")
        with self.assertRaises(ThaneError) as raised:
            take(a.client.subscribe("resumed", cursor_file=path)).result()
        self.assertEqual(raised.exception.code, "invalid-cursor")

    def test_trimmed_messages_and_foreign_cursors_are_reported(self) -> None:
        a.client.create_topic("trimmed", keep=2)
        a.client.publish("trimmed", "0")
        [first] = take(a.client.subscribe("trimmed")).result()
        for payload in "12345":
            a.client.publish("trimmed", payload)
        resume = partial(a.client.subscribe, "trimmed", start=first.cursor)
        wait_for("trimming", lambda: payloads(take(resume()).result()) == [b"4"])
        gaps: list[Gap] = []
        received = take(resume(on_gap=gaps.append), 2).result()
        self.assertEqual(payloads(received), [b"4", b"5"])
        self.assertEqual([(gap.reason, gap.missing) for gap in gaps], [("trimmed", 3)])

        a.client.create_topic("other")
        a.client.publish("other", "1")
        with self.assertLogs("thane") as logged:
            take(a.client.subscribe("other", start=first.cursor)).result()
        self.assertIn("Gap in topic 'other'", "".join(logged.output))


class Locks(ClusterTest):
    def test_waiters_keep_their_order_when_the_leader_dies(self) -> None:
        leader = cluster.leader()
        client = next(agent for agent in cluster.agents if agent is not leader).client
        history: list[tuple[str, int, int]] = []

        def work(number: int) -> None:
            with client.lock("fair", lease=LONG_LEASE) as lock:
                history.append(("enter", number, lock.fence))
                retry(lambda: client.consistent.put("fair", str(number)))
                history.append(("leave", number, lock.fence))

        with client.lock("fair", lease=LONG_LEASE) as first:
            self.assertRaises(ConflictError, retry, lambda: client.lock("fair", timeout=0))
            wait_for_waiters("fair", 0)
            waiters = []
            for number in range(3):
                waiters.append(Background(partial(work, number)))
                wait_for_waiters("fair", number + 1)
            with leader.killed():
                retry(lambda: client.consistent.put("fair", "elected"))
                self.assertFalse(first.lost.is_set())
                self.assertEqual(history, [])
                first.release()
                for waiter in waiters:
                    waiter.result()
        steps = [(step, number) for number in range(3) for step in ["enter", "leave"]]
        self.assertEqual([entry[:2] for entry in history], steps)
        fences = [first.fence] + [fence for _, _, fence in history[::2]]
        self.assertEqual(fences, sorted(set(fences)))

    def test_a_holder_gives_up_before_the_next_one_starts(self) -> None:
        for name, fault in [("killed", a.killed), ("paused", a.paused)]:
            cluster.leader()
            with self.subTest(name), a.client.lock(name, lease=SHORT_LEASE) as first:

                def succeed(first: Lock = first) -> tuple[bool, int]:
                    with b.client.lock(first.name) as second:
                        return first.lost.is_set(), second.fence

                successor = Background(succeed)
                with fault():
                    had_given_up, fence = successor.result()
                self.assertTrue(had_given_up)
                self.assertGreater(fence, first.fence)

    def test_a_lock_is_renewed_across_a_restart_until_its_key_is_deleted(self) -> None:
        # A slow restart rightly costs a short lease, so try longer ones.
        for lease in [SHORT_LEASE * factor for factor in (1, 2, 4, 8)]:
            cluster.leader()
            with a.client.lock("renewed", lease=lease) as lock:
                expiry = time.monotonic() + lease
                with self.assertLogs("thane") as logged, a.killed():
                    wait_for("a failed renewal", lambda: "lock 'renewed'" in "".join(logged.output))
                if not lock.lost.wait(expiry + 1 - time.monotonic()):
                    self.assertRaises(ConflictError, retry, lambda: b.client.lock("renewed", timeout=0))
                    retry(lambda: b.client.consistent.delete("locks/renewed"))
                    self.assertTrue(lock.lost.wait(PATIENCE))
                    return
        self.fail("the lock was never renewed")
