"""Real agents on loopback, and helpers that wait for conditions."""

import atexit
import json
import logging
import os
import queue
import random
import re
import shutil
import signal
import socket
import subprocess
import tempfile
import threading
import time
import unittest
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import cache, cached_property
from pathlib import Path
from typing import Any, Generic, TypeVar

from thane import Client, DeniedError, InDoubtError, UnavailableError

T = TypeVar("T")

# Maximum number of seconds for any one step. It only catches hangs.
PATIENCE = 120.0
PROGRAM = Path(os.environ["THANE_PROGRAM"]).absolute()
REPOSITORY = Path(__file__).absolute().parents[3]
MANUAL = REPOSITORY / "docs/how-to/clients.md"
# A self-signed certificate for localhost and 127.0.0.1.
CERTIFICATE = REPOSITORY / "crates/thane-http/tests/tls/certificate.pem"
KEY = CERTIFICATE.with_name("key.pem")

# For locks that must survive any stall of the machine.
LONG_LEASE = 600.0
# For locks whose lease must run out during the test.
SHORT_LEASE = 6.0

logging.getLogger("thane").addHandler(logging.NullHandler())
for variable in [name for name in os.environ if re.match("CONSUL_|SERF_|THANE_", name)]:
    del os.environ[variable]


def wait_for(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + PATIENCE
    while not retry(condition):
        assert time.monotonic() < deadline, f"timed out waiting for {what}"
        time.sleep(0.1)


def retry(request: Callable[[], T]) -> T:
    """Repeat an idempotent request, since a busy machine can cause an election at any time."""
    deadline = time.monotonic() + PATIENCE
    while True:
        try:
            return request()
        except (UnavailableError, InDoubtError, subprocess.CalledProcessError):
            if time.monotonic() > deadline:
                raise
            time.sleep(0.2)


class Background(Generic[T]):
    """Runs a blocking call in a thread that cannot keep a failed test from exiting."""

    def __init__(self, call: Callable[[], T]) -> None:
        self._outcome: queue.Queue[T | Exception] = queue.Queue()
        threading.Thread(target=self._run, args=(call,), daemon=True).start()

    def _run(self, call: Callable[[], T]) -> None:
        try:
            self._outcome.put(call())
        except Exception as error:
            self._outcome.put(error)

    def done(self) -> bool:
        return not self._outcome.empty()

    def result(self) -> T:
        outcome = self._outcome.get(timeout=PATIENCE)
        if isinstance(outcome, Exception):
            raise outcome
        return outcome


def take(items: Iterator[T], count: int = 1) -> Background[list[T]]:
    return Background(lambda: [next(items) for _ in range(count)])


def take_until(items: Iterator[T], condition: Callable[[T], object]) -> T:
    return Background(lambda: next(filter(condition, items))).result()


class Agent:
    """An agent that serves HTTPS if it has a token, and plain HTTP otherwise."""

    def __init__(self, name: str, directory: Path, *flags: str) -> None:
        self.name = name
        self.flags = list(flags)
        self.token = ""
        self.directory = directory / name
        self.directory.mkdir()
        # An address that no other test uses keeps the ports free while the agent is down.
        host = f"127.{random.randint(250, 254)}.{random.randint(0, 255)}.{random.randint(1, 254)}"
        with ExitStack() as stack:
            listeners = [stack.enter_context(socket.create_server((host, 0))) for _ in range(4)]
            self.gossip, self.rpc, self.http, self.dns = (
                f"{host}:{listener.getsockname()[1]}" for listener in listeners
            )
        self.unix = f"unix://{self.directory}/http"
        self.process: subprocess.Popen[bytes] | None = None

    @property
    def url(self) -> str:
        return f"{'https' if self.token else 'http'}://{self.http}"

    @cached_property
    def client(self) -> Client:
        return self.connect()

    def connect(self, token: str = "", timeout: float = 30.0) -> Client:
        return Client(self.url, token or self.token, timeout=timeout, **self.tls)

    @property
    def tls(self) -> dict[str, Any]:
        return {"ca_file": CERTIFICATE, "server_name": "localhost"} if self.token else {}

    def environment(self, token: str = "") -> dict[str, str]:
        """Return the environment of an application that uses this agent."""
        tls = {"CONSUL_CACERT": str(CERTIFICATE), "CONSUL_TLS_SERVER_NAME": "localhost"}
        return {**os.environ, **tls, "THANE_HTTP_ADDR": self.url, "THANE_TOKEN": token or self.token}

    def start(self) -> None:
        tied_to_us = ["setpriv", "--pdeathsig", "KILL"] if shutil.which("setpriv") else []
        http = f"{self.url if self.token else self.http},{self.unix}"
        addresses = [f"-bind={self.gossip}", f"-rpc-addr={self.rpc}", f"-http-addr={http}", f"-dns-addr={self.dns}"]
        command = [*tied_to_us, str(PROGRAM), "agent", "-ephemeral", f"-node={self.name}", *addresses, *self.flags]
        with (self.directory / "log").open("ab") as log:
            self.process = subprocess.Popen(command, cwd=self.directory, stdout=log, stderr=log)
        wait_for(f"{self.name} to start", self._is_up)

    def _is_up(self) -> bool:
        assert self.process and self.process.poll() is None, (self.directory / "log").read_text()
        return bool(self.client.members())

    def kill(self) -> None:
        if self.process:
            self.process.kill()
            self.process.wait()

    @contextmanager
    def killed(self) -> Iterator[None]:
        self.kill()
        try:
            yield
        finally:
            self.start()

    @contextmanager
    def paused(self) -> Iterator[None]:
        assert self.process
        self.process.send_signal(signal.SIGSTOP)
        os.waitpid(self.process.pid, os.WUNTRACED)
        try:
            yield
        finally:
            self.process.send_signal(signal.SIGCONT)

    def run(self, *arguments: str) -> str:
        environment = {"THANE_RPC_ADDR": self.rpc, "THANE_TOKEN": self.token}
        return subprocess.check_output([PROGRAM, *arguments], env=environment, text=True, timeout=PATIENCE).strip()


class Cluster:
    """Voters from `thane init`, with identities, ACLs and HTTPS."""

    def __init__(self, names: str = "abc") -> None:
        self.directory = Path(tempfile.mkdtemp(prefix="thane-"))
        self.agents = [Agent(name, self.directory) for name in names]
        self.files = self.directory / "prod"
        self._signed = f"-operator-key={self.files}/operator.key"

        seeds = ",".join(agent.gossip for agent in self.agents)
        self.agents[0].run("init", f"-voters={','.join(names)}", f"-seeds={seeds}", str(self.files))
        [token] = re.findall(r"THANE_TOKEN=(\w+)", (self.files / "env").read_text())
        https = self.directory / "https.json"
        https.write_text(json.dumps({"http_cert_file": str(CERTIFICATE), "http_key_file": str(KEY)}))
        for agent in self.agents:
            agent.token = token
            agent.flags = [f"-config-file={self.files}/{agent.name}.toml", f"-config-file={https}", "-data-dir=data"]
            agent.flags += ["-retry-interval=1s", f"-tag=role=role-{agent.name}"]

    def start(self) -> None:
        for agent in self.agents:
            agent.start()

    def stop(self) -> None:
        for agent in self.agents:
            agent.kill()
        shutil.rmtree(self.directory)

    def settle(self) -> None:
        """Wait until every agent serves both key spaces."""
        for agent in self.agents:
            retry(agent.client.consistent.list)
            retry(agent.client.store.list)

    def leader(self) -> Agent:
        """Wait for a leader that the cluster can afford to lose."""
        leaders: list[str] = []

        def is_redundant() -> bool:
            status = json.loads(self.agents[0].run("voters", "-format=json"))
            leaders[:] = [voter["member"] for voter in status["voters"] if voter["state"] == "leads"]
            return bool(leaders and status["may_fail"])

        wait_for("a leader with two followers", is_redundant)
        return next(agent for agent in self.agents if agent.name == leaders[0])

    def create_token(self, name: str, rules: str) -> str:
        policy = self.directory / "policy.hcl"
        policy.write_text(rules)
        self.agents[0].run("acl", "policy", "set", self._signed, name, str(policy))
        secret = self.agents[0].run("acl", "token", "create", self._signed, f"-policy={name}", name)

        def is_accepted() -> bool:
            try:
                return all(agent.connect(secret).members() for agent in self.agents)
            except DeniedError:
                return False

        wait_for("the token", is_accepted)
        return secret

    def revoke_token(self, name: str) -> None:
        self.agents[0].run("acl", "token", "revoke", self._signed, name)


# All tests share these agents, and leave them running.
cluster = Cluster()
a, b, c = cluster.agents
dev = Agent("a", Path(tempfile.mkdtemp(dir=cluster.directory)), "-dev")
atexit.register(cluster.stop)
atexit.register(dev.kill)


@cache
def _start() -> None:
    dev.start()
    cluster.start()


class ClusterTest(unittest.TestCase):
    def setUp(self) -> None:
        _start()
        retry(dev.client.consistent.list)
        cluster.settle()


def wait_for_waiters(agent: Agent, lock: str, count: int) -> None:
    wait_for(f"{count} waiters", lambda: len(agent.client.consistent.list(f"waiters/locks/{lock}@")) == count)
