"""Real agents on loopback, and helpers that wait for conditions."""

import json
import os
import queue
import random
import shutil
import signal
import socket
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Generic, TypeVar

from thane import Client, DeniedError, InDoubtError, UnavailableError

T = TypeVar("T")

# Maximum number of seconds for any one step. It only catches hangs.
PATIENCE = 120.0
ROOT_TOKEN = "root-token-of-the-tests"
PROGRAM = Path(os.environ["THANE_PROGRAM"]).absolute()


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

    def result(self) -> T:
        outcome = self._outcome.get(timeout=PATIENCE)
        if isinstance(outcome, Exception):
            raise outcome
        return outcome


def take(items: Iterator[T], count: int = 1) -> Background[list[T]]:
    return Background(lambda: [next(items) for _ in range(count)])


class Agent:
    def __init__(self, name: str, directory: Path) -> None:
        self.name = name
        self.directory = directory / name
        self.directory.mkdir()
        # An address that no other test uses keeps the ports free while the agent is down.
        host = f"127.{random.randint(250, 254)}.{random.randint(0, 255)}.{random.randint(1, 254)}"
        with ExitStack() as stack:
            listeners = [stack.enter_context(socket.create_server((host, 0))) for _ in range(3)]
            self.gossip, self.rpc, self.http = (f"{host}:{listener.getsockname()[1]}" for listener in listeners)
        self.unix = f"unix://{self.directory}/http"
        self.client = Client(self.http, ROOT_TOKEN)
        self.flags: list[str] = []
        self.process: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        tied_to_us = ["setpriv", "--pdeathsig", "KILL"] if shutil.which("setpriv") else []
        addresses = [f"-bind={self.gossip}", f"-rpc-addr={self.rpc}", f"-http-addr={self.http},{self.unix}"]
        command = [*tied_to_us, str(PROGRAM), "agent", f"-node={self.name}", "-data-dir=data", *addresses, *self.flags]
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
        environment = {"SERF_RPC_ADDR": self.rpc, "SERF_RPC_AUTH": ROOT_TOKEN}
        return subprocess.check_output([PROGRAM, *arguments], env=environment, text=True, timeout=PATIENCE).strip()


class Cluster:
    """Three voters with ACLs."""

    def __init__(self) -> None:
        self.directory = Path(tempfile.mkdtemp(prefix="thane-"))
        self.agents = [Agent(name, self.directory) for name in "abc"]
        self._operator_key = self.directory / "operator.key"

    def start(self) -> None:
        first = self.agents[0]
        settings = {
            "acl": True,
            "rpc_auth": ROOT_TOKEN,
            "operator_public_keys": [first.run("operator", "keygen", str(self._operator_key))],
            "encrypt_key": first.run("keygen"),
            "retry_join": [agent.gossip for agent in self.agents],
            "retry_interval": "1s",
        }
        config = self.directory / "config.json"
        config.write_text(json.dumps(settings))
        for agent in self.agents:
            agent.flags = [f"-config-file={config}", "-order-voters=a,b,c", f"-tag=role=role-{agent.name}"]
            agent.start()
        self.settle()

    def stop(self) -> None:
        for agent in self.agents:
            agent.kill()
        shutil.rmtree(self.directory)

    def settle(self) -> None:
        """Wait until every agent serves both key spaces."""
        for agent in self.agents:
            retry(agent.client.consistent.list)
            retry(agent.client.kv.list)

    def leader(self) -> Agent:
        """Wait for a leader that the cluster can afford to lose."""
        leaders: list[str] = []

        def is_redundant() -> bool:
            status = json.loads(self.agents[0].run("order", "-format=json"))
            leaders[:] = [voter["member"] for voter in status["voters"] if voter["state"] == "leads"]
            return bool(leaders and status["may_fail"])

        wait_for("a leader with two followers", is_redundant)
        return next(agent for agent in self.agents if agent.name == leaders[0])

    def create_token(self, name: str) -> Client:
        agent = self.agents[0]
        secret = agent.run("acl", "token", "create", f"-operator-key={self._operator_key}", "-policy=admin", name)
        client = Client(agent.http, secret)

        def is_accepted() -> bool:
            try:
                return bool(client.members())
            except DeniedError:
                return False

        wait_for("the token", is_accepted)
        return client

    def revoke_token(self, name: str) -> None:
        self.agents[0].run("acl", "token", "revoke", f"-operator-key={self._operator_key}", name)
