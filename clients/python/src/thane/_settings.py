"""The agent's address, the token and the TLS settings, from arguments and the environment."""

import os
import ssl
from contextlib import suppress
from pathlib import Path
from urllib.parse import urlsplit


class Settings:
    def __init__(
        self,
        address: str | None,
        token: str | None,
        ca_file: str | os.PathLike[str] | None,
        ssl_context: ssl.SSLContext | None,
        server_name: str | None,
    ) -> None:
        if ca_file and ssl_context:
            raise ValueError("pass either ca_file or ssl_context, not both")
        own_address = address or os.getenv("THANE_HTTP_ADDR")
        self.address = own_address or os.getenv("CONSUL_HTTP_ADDR") or "127.0.0.1:8500"
        url = urlsplit(self.address if "://" in self.address else f"//{self.address}")
        is_tcp = url.scheme in ("", "http", "https") and url.hostname and url.port != 0 and url.path in ("", "/")
        if not (is_tcp or (url.scheme == "unix" and url.path and not url.netloc)):
            raise ValueError(f"invalid address {self.address!r}: use HOST:PORT, https://HOST:PORT or unix:///PATH")

        has_tls_option = bool(ca_file or ssl_context or server_name)
        if url.scheme == "http" and has_tls_option:
            raise ValueError(f"the address {self.address!r} contradicts the TLS options: use https://")
        # As in Consul, CONSUL_HTTP_SSL overrides the http:// of CONSUL_HTTP_ADDR.
        may_upgrade = url.scheme == "" or (url.scheme == "http" and not own_address)
        is_tls = url.scheme == "https" or (may_upgrade and (has_tls_option or _switch("CONSUL_HTTP_SSL", False)))

        self.unix_path = None if is_tcp else url.path
        self.authority = (url.netloc or "localhost").encode("idna").decode()
        self.host = url.hostname or "localhost"
        self.port = url.port or (443 if is_tls else 80)
        # Loading the system's certificates takes tens of milliseconds, so all connections share one context.
        self.tls = (ssl_context or _tls_context(ca_file)) if is_tls else None
        self.server_name = server_name or os.getenv("CONSUL_TLS_SERVER_NAME") or self.host
        self.token = (token or _token()).strip()
        if not self.token.isprintable():
            raise ValueError("the token must be a single line of text")


def _token() -> str:
    # A shell keeps the carriage returns of a file that was saved with CRLF.
    if token := os.getenv("THANE_TOKEN", "").rstrip("\r"):
        return token
    file = os.getenv("CONSUL_HTTP_TOKEN_FILE")
    try:
        return (file and Path(file).read_text(encoding="utf-8").strip()) or os.getenv("CONSUL_HTTP_TOKEN", "")
    except OSError as error:
        raise ValueError(f"cannot read $CONSUL_HTTP_TOKEN_FILE: {error}") from error


def _switch(name: str, default: bool) -> bool:
    value = os.getenv(name) or str(default)
    if value.lower() not in ("1", "t", "true", "0", "f", "false"):
        raise ValueError(f"${name} is {value!r}, but must be true or false")
    return value.lower() in ("1", "t", "true")


def _tls_context(ca_file: str | os.PathLike[str] | None) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    if ca_file or _switch("CONSUL_HTTP_SSL_VERIFY", True):
        _trust(context, ca_file or os.getenv("CONSUL_CACERT"), os.getenv("CONSUL_CAPATH"))
    else:
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE

    certificate, key = os.getenv("CONSUL_CLIENT_CERT", ""), os.getenv("CONSUL_CLIENT_KEY", "")
    if certificate or key:
        try:
            context.load_cert_chain(certificate, key)
        except OSError as error:
            raise ValueError(f"cannot load $CONSUL_CLIENT_CERT and $CONSUL_CLIENT_KEY: {error}") from error
    return context


def _trust(context: ssl.SSLContext, file: str | os.PathLike[str] | None, directory: str | None) -> None:
    try:
        if file:
            context.load_verify_locations(file)
        elif directory:
            # OpenSSL's own `capath` needs hashed file names, and Consul does not. Other files may be there too.
            for path in Path(directory).iterdir():
                with suppress(OSError):
                    context.load_verify_locations(path)
        else:
            context.load_default_certs()
    except OSError as error:
        raise ValueError(f"cannot load certificates from '{file or directory}': {error}") from error
