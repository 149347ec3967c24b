"""The application tutorial, under load."""

import re
import socket
import subprocess
import sys
import threading
from contextlib import closing, suppress
from functools import partial
from http.client import HTTPConnection

from cluster import PATIENCE, REPOSITORY, Agent, Background, ClusterTest, a, b, c, cluster, retry, wait_for

PAGE = (REPOSITORY / "docs/tutorials/application.md").read_text()
EXAMPLE = REPOSITORY / "clients/python/examples/shop.py"


def fetch(port: int) -> str | None:
    with suppress(OSError), closing(HTTPConnection("127.0.0.1", port, timeout=PATIENCE)) as connection:
        connection.request("GET", "/apple")
        return connection.getresponse().read().decode().strip()
    return None


def listed() -> list[int]:
    return sorted(instance.port for instance in a.client.services.lookup("shop"))


class Load:
    """Sends up to 100 requests a second to the instances that `a` lists, in turn and without retries."""

    def __init__(self) -> None:
        self.sent = 0
        self.failed: list[int] = []
        self._stopped = threading.Event()
        self._thread = Background(self._run)

    def _run(self) -> None:
        while not self._stopped.wait(0.01):
            ports = listed()
            port = ports[self.sent % len(ports)] if ports else 0
            if not (port and fetch(port)):
                self.failed.append(port)
            self.sent += 1

    def failures(self) -> list[int]:
        """Wait for 50 more requests. Return the port of each failure since the last call, or 0 for an empty lookup."""
        goal = self.sent + 50
        wait_for("more requests", lambda: self.sent >= goal)
        failed = self.failed
        self.failed = []
        return failed

    def stop(self) -> None:
        self._stopped.set()
        self._thread.result()


class Tutorial(ClusterTest):
    def test_the_page_shows_the_code_of_the_example(self) -> None:
        blocks = re.findall(r"```python\n(.*?)```", PAGE, re.DOTALL)
        self.assertEqual(len(blocks), 6)
        for block in blocks:
            self.assertIn(block, EXAMPLE.read_text())

    def start(self, agent: Agent) -> int:
        with socket.create_server(("127.0.0.1", 0)) as listener:
            port: int = listener.getsockname()[1]
        command = [sys.executable, str(EXAMPLE), str(port)]
        self.shops[port] = subprocess.Popen(command, cwd=cluster.directory, env=agent.environment(self.token))
        self.addCleanup(self.shops[port].wait)
        self.addCleanup(self.shops[port].kill)
        wait_for("the new instance", lambda: port in listed())
        return port

    def stop(self, *ports: int) -> None:
        for port in ports:
            self.shops[port].terminate()
        self.assertEqual({self.shops.pop(port).wait(PATIENCE) for port in ports}, {0})

    def put(self, key: str, value: str, response: str) -> None:
        retry(partial(a.run, "kv", "put", key, value))
        wait_for(response, lambda: set(map(fetch, self.shops)) == {response})

    def test_only_requests_to_a_killed_process_fail(self) -> None:
        [policy] = re.findall(r"<<EOF\n(.*?)EOF", PAGE, re.DOTALL)
        self.token = cluster.create_token("shop", policy)
        self.shops: dict[int, subprocess.Popen[bytes]] = {}
        a.run("topics", "create", "shop-prices")
        old = self.start(b)
        wait_for("a leader", lambda: a.client.holder("shop-leader"))
        self.start(c)
        load = Load()
        self.addCleanup(load.stop)
        self.put("shop/flags/sale", "on", "apple: unknown (sale)")
        self.put("shop/todo/1", "apple=3", "apple: 3 (sale)")
        wait_for("the counter", lambda: a.run("kv", "get", "-store", "shop/jobs-done") == "1")

        # The next leader finds the claim of a dead worker.
        retry(lambda: a.run("kv", "put", "shop/doing/2", "apple=4"))
        new = self.start(b)
        self.stop(old)
        wait_for("the abandoned job", lambda: fetch(new) == "apple: 4 (sale)")
        self.assertEqual(load.failures(), [], "deploy")

        self.shops.pop(victim := self.start(c)).kill()
        wait_for("the killed process to leave", lambda: victim not in listed())
        failures = load.failures()
        explanation = a.run("explain", f"shop:{victim}")
        self.assertIn(f"service:shop:{victim}  The process exited", explanation, "its TTL should not have expired")
        self.assertLessEqual(set(failures), {victim})

        cluster.leader()
        with b.killed():
            self.assertEqual(load.failures(), [], "agent down")
        wait_for("all instances", lambda: listed() == sorted(self.shops))
        self.assertEqual(load.failures(), [], "agent restarted")

        with b.killed(), c.killed():
            wait_for("a stale replica", lambda: a.client.consistent.list("shop/", stale=True).age)
            self.assertEqual(fetch(self.start(a)), "apple: 4 (sale)")
            self.assertEqual(load.failures(), [], "no quorum")
        self.put("shop/todo/3", "apple=5", "apple: 5 (sale)")
        self.assertEqual(load.failures(), [], "quorum restored")
        print(f"{len(failures)} of {load.sent} requests failed")
        self.stop(*self.shops)
