"""Tests against real agents. THANE_PROGRAM is the path of the agent binary."""

import itertools
import re
import shutil
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any
from unittest import mock

from cluster import (
    LONG_LEASE,
    MANUAL,
    PATIENCE,
    REPOSITORY,
    SHORT_LEASE,
    Agent,
    Background,
    Cluster,
    ClusterTest,
    a,
    b,
    c,
    cluster,
    dev,
    retry,
    take,
    take_until,
    wait_for,
    wait_for_waiters,
)

from thane import (
    Change,
    Check,
    Client,
    ClosedError,
    ConflictError,
    Delete,
    DeleteTree,
    DeniedError,
    Edit,
    Gap,
    Holder,
    InDoubtError,
    Instance,
    Message,
    NotFoundError,
    Put,
    Registration,
    ThaneError,
    UnavailableError,
)
from thane._transport import Transport

READ_NODES = 'node_prefix "" { policy = "read" }\n'


def drain(items: Iterator[object]) -> Background[list[object]]:
    return Background(lambda: list(items))


def payloads(messages: list[Message]) -> list[bytes]:
    return [message.payload for message in messages]


def wait_for_topic(agent: Agent, topic: str, count: int) -> None:
    take(agent.client.subscribe(topic), count).result()


class Requests(ClusterTest):
    def test_members_are_filtered(self) -> None:
        wait_for("three members", lambda: len(a.client.members(status="alive")) == 3)
        [member] = a.client.members(tags={"role": ".*-b"})
        self.assertEqual((member.name, member.addr, member.tags), ("b", b.gossip, {"role": "role-b"}))
        self.assertEqual(a.client.members(name="nobody"), [])

    def test_a_member_watch_reports_tags_and_failures_and_survives_a_restart(self) -> None:
        with a.client.watch_members(status="alive") as watch:
            take_until(watch, lambda members: len(members) == 3)
            cluster.leader()
            with c.killed():
                take_until(watch, lambda members: [member.name for member in members] == ["a", "b"])
            with a.killed():
                b.run("tags", "-set=watched=yes")
            take_until(watch, lambda members: len(members) == 3 and "watched" in members[1].tags)
            b.run("tags", "-delete=watched")
            take_until(watch, lambda members: len(members) == 3 and "watched" not in members[1].tags)

    def test_a_write_is_in_doubt_only_if_it_was_sent(self) -> None:
        impatient = a.connect(timeout=0.5)
        # Without an open connection, the handshake would time out before the write is sent.
        retry(impatient.members)
        with a.paused():
            self.assertRaises(InDoubtError, impatient.store.put, "sent", "1")
            self.assertRaises(UnavailableError, impatient.store.get, "sent")
        retry(impatient.members)
        with a.killed():
            self.assertRaises(UnavailableError, impatient.store.put, "unsent", "1")
        self.assertIsNone(retry(lambda: a.client.store.get("unsent")))

    def test_a_revoked_token_ends_subscriptions_watches_and_locks(self) -> None:
        rules = "".join(f'{kind}_prefix "" {{ policy = "write" }}\n' for kind in ["key", "session", "topic", "service"])
        client = a.connect(cluster.create_token("revoked", READ_NODES + rules))
        client.create_topic("revoked")
        client.publish("revoked", "1")
        client.store.put("revoked", "1")
        messages, changes = client.subscribe("revoked"), client.store.watch("revoked")
        take(messages).result()
        take(changes).result()
        with client.lock("revoked", lease=SHORT_LEASE) as lock, client.services.register("revoked", ttl=1) as instance:
            message, change = take(messages), take(changes)
            cluster.revoke_token("revoked")
            self.assertRaises(DeniedError, message.result)
            self.assertRaises(DeniedError, change.result)
            self.assertTrue(lock.lost.wait(PATIENCE))
            wait_for("a denied heartbeat", lambda: isinstance(instance.error, DeniedError))
        self.assertRaises(DeniedError, client.lock, "revoked")
        self.assertRaises(DeniedError, client.services.register, "revoked")

    def test_closing_ends_what_other_threads_wait_for(self) -> None:
        for agent in [a, dev]:
            client = agent.connect()
            client.create_topic("closed")
            client.publish("closed", "1")
            retry(partial(client.keys.put, "closed", "1"))
            watch = client.keys.watch("closed")
            take(watch).result()
            reader = drain(watch)
            with client.lock("closed", lease=LONG_LEASE) as lock:
                streams: list[Iterator[object]] = [client.subscribe("closed"), client.watch_members(name="a")]
                streams += [client.services.watch("closed"), client.watch_holder("closed")]
                for stream in streams:
                    take(stream).result()
                readers = [drain(stream) for stream in streams]
                waiter = Background(partial(client.lock, "closed"))
                wait_for_waiters(agent, "closed", 1)

                started = time.monotonic()
                watch.close()
                self.assertEqual(reader.result(), [])
                client.close()
                self.assertEqual([reader.result() for reader in readers], [[]] * 4)
                self.assertLess(time.monotonic() - started, 14, "the readers were woken only by a keep-alive")
                self.assertRaises(ClosedError, waiter.result)
                wait_for_waiters(agent, "closed", 0)
                self.assertFalse(lock.lost.is_set())
            self.assertIsNone(retry(partial(client.holder, "closed")))

    def test_a_forked_child_leaves_its_parents_lock_service_and_connections_alone(self) -> None:
        program = """if True:
            import os, pickle, sys, thane
            with thane.Client() as client, client.lock("forked", lease=600) as lock:
                with client.services.register("forked", ttl=600):
                    client.store.put("forked", "parent")
                    watch = client.store.watch("forked")
                    next(watch)
                    if os.fork() == 0:
                        assert lock.lost.is_set() and lock.lost.wait()
                        pickle.loads(pickle.dumps(client)).members()
                        client.store.put("forked", "child")
                        assert next(watch).value == b"child"
                        sys.exit()
                    assert os.wait()[1] == 0
                    assert not lock.lost.is_set()
                    assert next(watch).value == b"child"
                    assert next(client.watch_holder("forked")).fence == lock.fence
                    assert client.services.lookup("forked")
        """
        subprocess.run([sys.executable, "-c", program], env=a.environment(), check=True, timeout=PATIENCE)


class Examples(ClusterTest):
    def test_the_examples_of_the_manual_run(self) -> None:
        examples = re.findall(r"```python\n(.*?)```\n\n```text\n(.*?)```", MANUAL.read_text(), re.DOTALL)
        self.assertEqual(len(examples), 5)
        program, output = ("".join(parts) for parts in zip(*examples, strict=True))
        for agent in [dev, a]:
            run = [sys.executable, "-X", "dev", "-c", program]
            environment = agent.environment()
            done = subprocess.run(run, cwd=agent.directory, env=environment, capture_output=True, timeout=PATIENCE)
            self.assertEqual((done.returncode, done.stdout.decode()), (0, output), done.stderr)
            self.assertNotRegex(done.stderr, b"Warning|Traceback")

    def test_peers_keep_working_while_agents_are_killed(self) -> None:
        [policy] = re.findall(r"```hcl\n(.*?)```", MANUAL.read_text(), re.DOTALL)
        token = cluster.create_token("peer", policy)
        agents = {"8001": a, "8002": b, "8003": c}
        # A single file keeps the order of all lines.
        output = cluster.directory / "peers"
        peers = {}
        for port, agent in agents.items():
            command = [sys.executable, str(REPOSITORY / "clients/python/examples/peer.py"), port]
            with output.open("ab") as file:
                peers[port] = subprocess.Popen(command, env=agent.environment(token), stdout=file, stderr=file)
            self.addCleanup(peers[port].wait)
            self.addCleanup(peers[port].kill)

        def agree(ports: list[str], color: str) -> str:
            """Wait until these peers see each other, a new color and the same leader. Return the leader."""
            retry(lambda: agents[ports[0]].run("kv", "put", "config/color", color))
            leaders: list[str] = []

            def is_agreed() -> bool:
                self.assertEqual([peer.poll() for peer in peers.values()], [None] * 3, output.read_text())
                latest = dict(re.findall(r"(\d{4} \w+): (\w*)", output.read_text()))
                leaders[:] = [port for port in ports if latest.get(f"{port} role") == "leader"]
                views = {tuple(latest.get(f"{port} {it}") for it in ["peers", "color", "leader"]) for port in ports}
                return views == {(str(len(ports)), color, *leaders)}

            wait_for(f"the peers to agree on {color}", is_agreed)
            return leaders[0]

        leader = agree(list(agents), "red")
        cluster.leader()
        with agents[leader].killed():
            leader = agree([port for port in agents if port != leader], "green")
        agree(list(agents), "yellow")
        for agent in cluster.agents:
            agent.kill()
        cluster.start()
        agree(list(agents), "white")
        roles = re.findall(r"role: (\w+)", output.read_text())
        self.assertNotIn(("leader", "leader"), list(itertools.pairwise(roles)), output.read_text())

        for peer in peers.values():
            peer.terminate()
        self.assertEqual([peer.wait(PATIENCE) for peer in peers.values()], [0] * 3, output.read_text())
        for agent in cluster.agents:
            self.assertNotIn("peer:", agent.run("checks"))
        retry(lambda: a.run("kv", "delete", "config/color"))


class Services(ClusterTest):
    def test_instances_are_found_until_they_are_deregistered(self) -> None:
        for near, far in [(dev, dev), (a, b)]:
            with near.client.services.watch("db", tags=["v1", "eu"]) as watch:
                self.assertEqual(take(watch).result(), [[]])
                register = partial(far.client.services.register, "db", ttl=LONG_LEASE)
                with (
                    register(port=1, tags=["v1", "eu"], meta={"k": "v"}),
                    register(id="a/b c", address="db.test", tags=["v1"]),
                ):
                    tagged = Instance("db", "db:1", far.name, far.http.partition(":")[0], 1, ["v1", "eu"], {"k": "v"})
                    self.assertEqual(take(watch).result(), [[tagged]])
                    both = [Instance("db", "a/b c", far.name, "db.test", 0, ["v1"], {}), tagged]
                    wait_for(
                        "both instances",
                        partial(lambda near, both: near.client.services.lookup("db") == both, near, both),
                    )
                self.assertEqual(take(watch).result(), [[]])
        self.assertRaises(ThaneError, a.client.services.register, "")
        self.assertRaises(ValueError, a.client.services.register, "db", ttl=0)
        self.assertRaises(TypeError, a.client.services.lookup, "db", tags="v1")

    def test_heartbeats_keep_an_instance_healthy_and_bring_it_back(self) -> None:
        agent = Agent("forgetful", cluster.directory)
        self.addCleanup(agent.kill)
        services = agent.client.services
        self.assertRaises(UnavailableError, services.register, "web", timeout=0)
        waiting = Background(lambda: services.register("web", ttl=1))
        agent.start()
        with waiting.result() as registration, services.watch("web") as watch:
            with agent.killed():
                wait_for("a failed heartbeat", lambda: registration.error)
            take_until(watch, bool)
            wait_for("a successful heartbeat", lambda: not registration.error)

            # This instance has the same TTL and starts later, but has no heartbeats.
            file = agent.directory / "silent.json"
            file.write_text('{"service": {"name": "web", "check": {"ttl": "1s", "status": "passing"}}}')
            agent.run("services", "register", str(file))
            wait_for("the TTL", lambda: [instance.id for instance in services.lookup("web")] == [registration.id])

    def test_the_newest_registration_owns_the_id(self) -> None:
        def register(tag: str) -> Registration:
            return dev.client.services.register("owned", tags=[tag], tcp=dev.http, ttl=LONG_LEASE)

        def tags() -> list[str]:
            return [instance.tags[0] for instance in dev.client.services.lookup("owned")]

        with register("old"):
            wait_for("the first probe", tags)
            new = register("new")
        self.assertEqual(tags(), ["new"])
        with new:
            register("rolled-back").deregister()
            self.assertEqual(tags(), ["new"])
        self.assertEqual(tags(), [])

    def test_a_killed_process_leaves_although_its_child_lives_and_its_agent_has_restarted(self) -> None:
        program = """if True:
            import os, sys, thane, time
            registration = thane.Client().services.register("killed", ttl=600)
            while not registration.error:
                time.sleep(0.01)
            print(flush=True)
            while registration.error:
                time.sleep(0.01)
            if os.fork() == 0:
                print(flush=True)
            sys.stdin.read()
        """
        pipe = subprocess.PIPE
        with subprocess.Popen([sys.executable, "-c", program], env=b.environment(), stdin=pipe, stdout=pipe) as parent:
            try:
                assert parent.stdout
                wait_for("the instance", lambda: a.client.services.lookup("killed"))
                with b.killed():
                    take(parent.stdout).result()
                take(parent.stdout).result()
                wait_for("the instance", lambda: b.client.services.lookup("killed"))
            finally:
                parent.kill()
            wait_for("no instance", lambda: not b.client.services.lookup("killed"))

    def test_a_slow_heartbeat_does_not_undo_a_deregistration(self) -> None:
        call = Transport.call
        is_beating = threading.Event()
        methods = []

        async def slow(transport: Transport, method: str, *args: Any, **options: Any) -> Any:
            if method == "PUT":
                is_beating.set()
                time.sleep(0.2)
            methods.append(method)
            return await call(transport, method, *args, **options)

        registration = dev.client.services.register("slow", ttl=3)
        with mock.patch.object(Transport, "call", slow), registration:
            is_beating.wait(PATIENCE)
        self.assertEqual(methods[-2:], ["PUT", "DELETE"])

    def test_a_registration_works_without_streams(self) -> None:
        refusing = mock.patch.object(Transport, "stream", side_effect=UnavailableError("full"))
        with refusing, dev.client.services.register("plain", ttl=1):
            dev.run("services", "deregister", "plain:0")
            wait_for("a heartbeat", lambda: dev.client.services.lookup("plain"))
        self.assertNotIn("plain:0", dev.run("checks"))

    def test_an_instance_must_pass_its_probes(self) -> None:
        with socket.create_server(("127.0.0.1", 0)) as listener:
            tcp = f"127.0.0.1:{listener.getsockname()[1]}"
            with dev.client.services.register("probed", ttl=3, tcp=tcp, http=f"{dev.url}/v1/status/leader"):
                wait_for("passing probes", lambda: dev.client.services.lookup("probed"))
                listener.close()
                wait_for("a failed probe", lambda: not dev.client.services.lookup("probed"))

    def test_hidden_instances_are_reported(self) -> None:
        rules = 'node "a" { policy = "read" }\nservice "hidden" { policy = "read" }'
        services = a.connect(cluster.create_token("hidden", rules)).services
        self.assertEqual(services.lookup("hidden"), [])
        self.assertRaises(DeniedError, services.lookup, "other")
        self.assertRaises(DeniedError, Client(a.unix).services.lookup, "hidden")
        with b.client.services.register("hidden"):
            wait_for("the instance", lambda: a.client.services.lookup("hidden"))
            self.assertRaises(DeniedError, take(services.watch("hidden")).result)
            with a.client.services.register("hidden"), self.assertLogs("thane") as logged:
                self.assertEqual([len(services.lookup("hidden")) for _ in range(2)], [1, 1])
                watch = services.watch("hidden")
                self.assertEqual(len(next(watch)), 1)
            with watch:
                self.assertEqual(next(watch), [])
            self.assertEqual("".join(logged.output).count("are hidden"), 1)


class Keys(ClusterTest):
    def test_keys_are_the_ones_that_the_command_uses(self) -> None:
        rules = READ_NODES + 'key_prefix "cli/" { policy = "read" }'
        stored = Cluster("s")
        self.addCleanup(stored.stop)
        # With http_kv, Consul clients get the consistent keys, but the command stays on the store.
        file = stored.files / "s.toml"
        before, after = file.read_text().split('kv = "consistent"')
        file.write_text(f'{before}http_kv = "order"{after}')
        stored.start()
        cases = [(dev, ""), (a, ""), (a, cluster.create_token("cli", rules))]
        cases.append((stored.agents[0], stored.create_token("cli", rules)))
        for agent, token in cases:
            retry(partial(agent.run, "kv", "put", "cli/color", "blue"))
            keys = agent.connect(token).keys
            [change] = take(keys.watch("cli/")).result()
            self.assertEqual(
                [Change(it.key, it.value, it.version) for it in retry(keys.list) if it.key == "cli/color"], [change]
            )
            self.assertEqual(change.value, b"blue")

    def test_a_transaction_applies_all_edits_or_none(self) -> None:
        for client in [dev.client, a.client]:
            versions = retry(partial(client.transact, [Put("t/a", b"\xff"), Put("t/b", ""), Put("t/tree/c", "3")]))
            before = retry(partial(client.consistent.list, "t/"))
            self.assertEqual({entry.key: entry.version for entry in before}, versions)
            self.assertEqual([entry.value for entry in before], [b"\xff", b"", b"3"])

            stale_edits: list[Edit] = [Put("t/a", "new", cas="0"), Delete("t/a", cas="1")]
            stale_edits += [Check("t/a", "0"), Check("t/missing", versions["t/a"])]
            for stale in stale_edits:
                self.assertRaises(ConflictError, retry, partial(client.transact, [Delete("t/b"), stale]))
            self.assertEqual(retry(partial(client.consistent.list, "t/")), before)
            checks = [Check("t/a", versions["t/a"]), Check("t/missing", "0")]
            self.assertEqual(retry(partial(client.transact, checks)), {})
            retry(partial(client.transact, [Delete("t/a", cas=versions["t/a"]), DeleteTree("t/tree/")]))
            self.assertEqual([entry.key for entry in retry(partial(client.consistent.list, "t/"))], ["t/b"])

    def test_keys_round_trip_and_check_versions(self) -> None:
        key = "trip/../a b?c#d%2F+é/"
        self.assertRaisesRegex(ThaneError, "could both succeed", a.client.store.put, key, "new", cas="0")
        spaces = [a.client.store, a.client.consistent, dev.client.store, dev.client.consistent]
        for keys, is_local in zip(spaces, [True, False, True, False], strict=True):
            self.assertIsNone(retry(partial(keys.get, key)))
            for value in [b"", b'{"text": "a"}', b"\xff\x00" * 20_000]:
                retry(partial(keys.put, key, value))
                [entry] = retry(partial(keys.list, "trip/"))
                self.assertEqual((entry.key, entry.value), (key, value))
                self.assertEqual(retry(partial(keys.get, key)), entry)
            create = partial(keys.put, local_cas="0") if is_local else partial(keys.put, cas="0")
            self.assertRaises(ConflictError, retry, partial(create, key, "new"))
            self.assertRaises(ValueError, keys.put, key, "new", cas="")
            for invalid in [0, 5, None, [1]]:
                self.assertRaises(TypeError, keys.put, key, invalid)
            cas, local_cas = (None, entry.version) if is_local else (entry.version, None)
            self.assertIs(retry(partial(keys.delete, key, cas=cas, local_cas=local_cas)), True)
            self.assertIs(retry(partial(keys.delete, key)), False)
            self.assertIsNone(retry(partial(keys.get, key)))

    def test_counters_are_json_and_keys_expire(self) -> None:
        self.assertEqual([a.client.store.count("visits", by) for by in [3, -1]], [3, 2])
        self.assertRaisesRegex(ThaneError, "no counters", a.client.keys.count, "visits")
        self.assertEqual([entry.value for entry in a.client.store.list("visits")], [b"2"])
        a.client.store.put("brief", "1", ttl=0.05)
        wait_for("the key to expire", lambda: a.client.store.get("brief") is None)

    def test_a_watch_reports_what_changed_while_its_agent_was_down(self) -> None:
        spaces = [(a.client.store, b.client.store), (a.client.consistent, b.client.consistent)]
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
        wait_for("the deletion", lambda: a.client.store.get("w/deleted") is None)
        for watch, (near, _) in zip(watches, spaces, strict=True):
            changes = {change.key: change.value for change in take(watch, 2).result()}
            self.assertEqual(changes, {"w/changed": b"new", "w/deleted": None})
            retry(partial(near.delete, "w/same"))
            self.assertEqual([(change.key, change.value) for change in take(watch).result()], [("w/same", None)])
            watch.close()

    def test_stale_reads_and_watches_need_no_quorum_and_report_their_age(self) -> None:
        keys = a.client.keys
        retry(lambda: keys.put("stale", "1"))
        seen: list[object] = []
        ages: list[float] = []
        with keys.watch("stale", stale=True, on_ready=lambda: seen.append("ready"), on_age=ages.append) as watch:
            with b.killed(), c.killed():
                wait_for("an age", lambda: keys.list("missing", stale=True).age)
                entry = keys.get("stale", stale=True)
                self.assertTrue(entry and entry.age)
                self.assertEqual(a.client.store.list("stale", stale=True), [])
                Background(lambda: seen.extend(change.value for change in watch))
                wait_for("a growing age", lambda: ages and ages[-1] > ages[0] > 0)
            wait_for("a current replica", lambda: ages[-1] == 0)
            with a.killed():
                wait_for("an age without an agent", lambda: ages[-1])
            retry(lambda: keys.put("stale", "2"))
            wait_for("the change", lambda: b"2" in seen)
        self.assertEqual((seen[:2], seen.count("ready")), ([b"1", "ready"], 1))

    def test_a_wiped_agent_that_is_cut_off_does_not_make_keys_look_deleted(self) -> None:
        agent = Agent("wiped", cluster.directory, "-data-dir=data")
        self.addCleanup(agent.kill)
        agent.start()
        agent.client.store.put("old", "1")
        watch = agent.client.store.watch()
        take(watch).result()
        with agent.killed():
            shutil.rmtree(agent.directory / "data")
            agent.flags.append(f"-retry-join={Agent('absent', cluster.directory).gossip}")
        changes = take(watch)
        self.assertRaisesRegex(UnavailableError, "still loading", agent.client.store.list)
        self.assertFalse(changes.done())
        watch.close()


class Topics(ClusterTest):
    def test_a_batch_is_published_in_order_unless_it_is_too_large(self) -> None:
        for client in [dev.client, a.client]:
            client.create_topic("batch")
            client.publish_many("batch", [])
            self.assertRaises(TypeError, client.publish_many, "batch", "text")
            for problem, sizes in [("fewer messages", [2**20] * 6), ("1048577 bytes", [0, 2**20 + 1])]:
                with self.assertRaisesRegex(ThaneError, problem) as failure:
                    client.publish_many("batch", map(bytes, sizes))
                self.assertEqual(failure.exception.kind, "invalid")
            client.publish_many("batch", ["1", b"", b"\xff"])
            self.assertEqual(payloads(take(client.subscribe("batch"), 3).result()), [b"1", b"", b"\xff"])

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

    def test_a_closed_subscription_acknowledges_the_message_that_was_handled(self) -> None:
        subscribe = partial(dev.client.subscribe, "stopped", cursor_file=cluster.directory / "stopped.cursor")
        dev.client.create_topic("stopped")
        for payload in "12":
            dev.client.publish("stopped", payload)
        messages = subscribe()
        take(messages).result()
        messages.close()
        self.assertEqual(list(messages), [])
        [message] = take(subscribe()).result()
        self.assertEqual((message.payload, message.redelivered), (b"2", False))

    def test_trimmed_messages_and_foreign_cursors_are_reported(self) -> None:
        dev.client.create_topic("trimmed", keep=2)
        dev.client.publish("trimmed", "0")
        [first] = take(dev.client.subscribe("trimmed")).result()
        for payload in "12345":
            dev.client.publish("trimmed", payload)
        resume = partial(dev.client.subscribe, "trimmed", start=first.cursor)
        wait_for("trimming", lambda: payloads(take(resume()).result()) == [b"4"])
        gaps: list[Gap] = []
        received = take(resume(on_gap=gaps.append), 2).result()
        self.assertEqual(payloads(received), [b"4", b"5"])
        self.assertEqual([(gap.reason, gap.missing) for gap in gaps], [("trimmed", 3)])

        dev.client.create_topic("other")
        dev.client.publish("other", "1")
        with self.assertLogs("thane") as logged:
            take(dev.client.subscribe("other", start=first.cursor)).result()
        self.assertIn("Gap in topic 'other'", "".join(logged.output))


class Locks(ClusterTest):
    def test_a_transaction_applies_only_while_its_lock_is_held(self) -> None:
        with dev.client.lock("guard", lease=LONG_LEASE) as lock:
            self.assertEqual(list(lock.transact([Put("guarded", "1")])), ["guarded"])
            dev.client.consistent.delete("locks/guard")
            self.assertRaises(ConflictError, lock.transact, [Delete("guarded")])
        with dev.client.lock("guard"):
            self.assertRaises(ConflictError, lock.transact, [Delete("guarded")])
        self.assertTrue(dev.client.consistent.get("guarded"))

    def test_the_holder_can_be_read_and_followed(self) -> None:
        for near, far in [(dev, dev), (a, b)]:
            with near.client.watch_holder("seen/by all") as watch:
                self.assertEqual(take(watch).result(), [None])
                with far.client.lock("seen/by all", lease=LONG_LEASE, value=b"\xff") as lock:
                    [holder] = take(watch).result()
                    self.assertEqual(holder, Holder(mock.ANY, lock.fence, b"\xff"))
                    self.assertEqual(retry(partial(near.client.holder, "seen/by all")), holder)
                self.assertEqual(take(watch).result(), [None])
                self.assertIsNone(retry(partial(near.client.holder, "seen/by all")))

    def test_a_lock_is_lost_when_the_machine_resumes_after_its_lease(self) -> None:
        def resumed(clock: int, read: Callable[[int], float] = time.clock_gettime) -> float:
            return read(clock) + (10 * LONG_LEASE if clock == time.CLOCK_BOOTTIME else 0)

        with dev.client.lock("suspended", lease=10 * LONG_LEASE) as lock:
            waiter = Background(lock.lost.wait)
            self.assertFalse(lock.lost.wait(0.1))
            with mock.patch("time.clock_gettime", resumed):
                self.assertTrue(waiter.result())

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
            wait_for_waiters(c, "fair", 0)
            waiters = []
            for number in range(3):
                waiters.append(Background(partial(work, number)))
                wait_for_waiters(c, "fair", number + 1)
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
        # The test of the peers covers an agent that is killed instead.
        cluster.leader()
        with a.client.lock("paused", lease=SHORT_LEASE) as first:

            def succeed() -> tuple[bool, int]:
                with b.client.lock(first.name) as second:
                    return first.lost.is_set(), second.fence

            successor = Background(succeed)
            with a.paused():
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
