"""Settings, TLS and HTTP."""

import os
import shutil
import socket
import ssl
import threading
import unittest
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any
from unittest import mock

from cluster import CERTIFICATE, KEY, Background, ClusterTest, a, cluster, dev, take

from thane import Client, DeniedError, InDoubtError, Member, TLSError, UnavailableError

BODY = b'{"members":[{"name":"a","addr":"","status":"alive","tags":{},"unknown":true}],"unknown":1}'
RESPONSE = b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%s" % (len(BODY), BODY)
MEMBERS = [Member("a", "", "alive", {})]


def connect(environment: dict[str, str], **options: Any) -> Client:
    with mock.patch.dict(os.environ, environment):
        return Client(**options)


@contextmanager
def proxy(responses: list[bytes], tls: ssl.SSLContext | None = None) -> Iterator[str]:
    """Accept one connection, send one response for each request, and close it. Yield the address."""

    def serve() -> None:
        with suppress(OSError), listener.accept()[0] as plain:
            stream = plain.dup()
            try:
                stream = tls.wrap_socket(stream, server_side=True) if tls else stream
                for response in responses:
                    stream.recv(65536)
                    stream.sendall(response)
            finally:
                stream.close()
                # Closing with unread data would reset the connection, and could discard a TLS alert.
                plain.shutdown(socket.SHUT_WR)
                while plain.recv(65536):
                    pass

    with socket.create_server(("127.0.0.1", 0)) as listener:
        threading.Thread(target=serve, daemon=True).start()
        yield f"127.0.0.1:{listener.getsockname()[1]}"


class Settings(ClusterTest):
    def test_the_token_comes_from_the_first_source_that_has_one(self) -> None:
        file = cluster.directory / "token"
        file.write_text(f"{a.token}\n")
        environment = {"CONSUL_HTTP_ADDR": a.unix, "CONSUL_HTTP_TOKEN": a.token}
        self.assertTrue(connect(environment).members())
        environment |= {"CONSUL_HTTP_TOKEN": "wrong", "CONSUL_HTTP_TOKEN_FILE": str(file)}
        self.assertTrue(connect(environment).members())
        environment |= {"THANE_TOKEN": "wrong"}
        self.assertRaises((DeniedError, UnavailableError), connect(environment).members)
        self.assertTrue(connect(environment, token=a.token).members())

    def test_consuls_variables_turn_on_and_verify_https(self) -> None:
        authorities = cluster.directory / "authorities"
        authorities.mkdir()
        for file in [CERTIFICATE, KEY]:
            shutil.copy(file, authorities)
        https = {"CONSUL_HTTP_ADDR": a.http, "CONSUL_HTTP_SSL": "true", "CONSUL_HTTP_TOKEN": a.token}
        named = https | {"CONSUL_TLS_SERVER_NAME": "localhost"}
        for environment in [
            named | {"CONSUL_CACERT": str(CERTIFICATE)},
            named | {"CONSUL_CAPATH": str(authorities), "CONSUL_HTTP_ADDR": f"http://{a.http}"},
            https | {"CONSUL_HTTP_SSL_VERIFY": "false"},
            https | {"THANE_HTTP_ADDR": dev.url},
        ]:
            self.assertTrue(connect(environment).members(), environment)
        context = ssl.create_default_context(cafile=CERTIFICATE)
        self.assertTrue(Client(a.http, a.token, ssl_context=context, server_name="localhost").members())

        wrong_name = https | {"CONSUL_CACERT": str(CERTIFICATE)}
        for client in map(connect, [named, wrong_name, https | {"CONSUL_HTTP_ADDR": dev.http}]):
            self.assertRaises(TLSError, client.members)
            self.assertRaises(TLSError, take(client.keys.watch()).result)
            self.assertRaises(TLSError, take(client.subscribe("tls")).result)
            self.assertRaises(TLSError, Background(partial(client.lock, "tls")).result)
            self.assertRaises(TLSError, Background(partial(client.services.register, "tls")).result)

    def test_invalid_settings_are_rejected(self) -> None:
        for address in ["ftp://host", "host:port", "unix://relative/path", "host:8500/v1"]:
            self.assertRaises(ValueError, Client, address)
        self.assertRaises(ValueError, Client, "http://host", ca_file=CERTIFICATE)
        self.assertRaises(ValueError, Client, token="two\r\nlines")
        for name in ["HTTP_SSL", "HTTP_SSL_VERIFY", "HTTP_TOKEN_FILE", "CACERT", "CAPATH", "CLIENT_CERT", "CLIENT_KEY"]:
            self.assertRaises(ValueError, connect, {"CONSUL_HTTP_SSL": "true", f"CONSUL_{name}": "missing"})


class Proxies(unittest.TestCase):
    def test_one_connection_carries_every_kind_of_response(self) -> None:
        chunks = b"5;note\r\n%s\r\n%x\r\n%s\r\n0\r\nTrailer: 1\r\n\r\n" % (BODY[:5], len(BODY) - 5, BODY[5:])
        responses = [
            b"HTTP/1.1 204 No Content\r\nX-Thane-Deleted: false\r\n\r\n",
            b"HTTP/1.1 204 No Content\r\n\r\n",
            b"HTTP/1.1 502 Bad Gateway\r\nContent-Length: 0\r\n\r\n",
            RESPONSE,
            b"HTTP/1.1 200 OK\r\ntransfer-encoding: Chunked\r\n\r\n" + chunks,
            b"HTTP/1.0 200 OK\r\n\r\n" + BODY,
        ]
        with proxy(responses) as address:
            client = Client(address)
            self.assertFalse(client.store.delete("key"))
            self.assertRaisesRegex(InDoubtError, "X-Thane-Deleted", client.store.delete, "key")
            self.assertRaises(InDoubtError, client.store.delete, "key")
            self.assertEqual([client.members() for _ in range(3)], [MEMBERS] * 3)

    def test_a_damaged_response_leaves_a_write_in_doubt(self) -> None:
        for response in [b"", b"SSH-2.0\r\n", RESPONSE[:-1], RESPONSE.replace(b": ", b": -"), b"x" * 100_000]:
            with proxy([response]) as address:
                self.assertRaises(InDoubtError, Client(address).store.delete, "key")

    def test_a_client_certificate_is_sent_and_its_absence_is_permanent(self) -> None:
        context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=CERTIFICATE)
        context.load_cert_chain(CERTIFICATE, KEY)
        context.verify_mode = ssl.CERT_REQUIRED
        environment = {"CONSUL_CLIENT_CERT": str(CERTIFICATE), "CONSUL_CLIENT_KEY": str(KEY)}
        with proxy([RESPONSE], context) as address:
            self.assertEqual(connect(environment, address=address, ca_file=CERTIFICATE).members(), MEMBERS)
        with proxy([RESPONSE], context) as address:
            self.assertRaises(TLSError, Client(address, ca_file=CERTIFICATE).members)

    def test_an_interrupted_handshake_can_be_retried(self) -> None:
        with proxy([b""]) as address:
            self.assertRaises(UnavailableError, Client(address, ca_file=CERTIFICATE).store.delete, "key")
