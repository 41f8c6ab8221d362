"""Who is let in: TLS on both ports, certificates between peers, the clients' token; and who is not."""

from __future__ import annotations

import contextlib
import shutil
import socket
import ssl
from collections.abc import Iterator
from pathlib import Path

import httpx
import pytest

from splitbrain.harness.clusters import certificates
from splitbrain.raftnode import wire
from splitbrain.raftnode.access import PUBLIC_PATHS, check_authorization, get_dns_names
from splitbrain.raftnode.client import Client, KvError
from splitbrain.raftnode.routes import ROUTES
from tests.raftnode import nodes as real

TOKEN = "s3cret-of-this-cluster"


class Secured:
    """Three nodes with TLS and a token, and what a client needs."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.authority = certificates.make_authority(folder)
        token = folder / "token"
        token.write_text(f"{TOKEN}\n")
        self.nodes = real.Nodes(folder / "nodes", 3)
        for node in self.nodes:
            certificate, key = certificates.certify(folder, node.name)
            node.arguments += ["--tls-certificate", str(certificate), "--tls-key", str(key)]
            node.arguments += ["--tls-authority", str(self.authority), "--token-file", str(token)]
            node.arguments = [word.replace("=http://", "=https://") for word in node.arguments]
            node.url = node.url.replace("http://", "https://")

    def client(self, token: str = TOKEN) -> Client:
        urls = {node.name: node.url for node in self.nodes}
        return Client(urls, token=token, authority=str(self.authority))

    def context(self, certificate: tuple[Path, Path] | None) -> ssl.SSLContext:
        """As somebody who dials a peer port, with a certificate or without."""
        context = ssl.create_default_context(cafile=str(self.authority))
        if certificate is not None:
            context.load_cert_chain(*certificate)
        return context


@pytest.fixture(scope="module")
def secured(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Secured]:
    if shutil.which("openssl") is None:
        pytest.skip("no openssl command here: certificates cannot be made")
    found = Secured(tmp_path_factory.mktemp("secured"))
    with contextlib.closing(found.nodes):
        found.nodes.start()
        yield found


def greeted(secured: Secured, context: ssl.SSLContext, node: str, hello: wire.Hello) -> bytes:
    """What comes back on a peer port of `node` after this greeting; b"" where the connection is closed."""
    try:
        with (
            socket.create_connection(("127.0.0.1", secured.nodes.peer_ports[node]), timeout=5) as plain,
            context.wrap_socket(plain, server_hostname=node) as connection,
        ):
            connection.sendall(wire.encode(hello))
            return connection.recv(1000)
    except (ssl.SSLError, ConnectionError):
        return b""


def test_a_cluster_with_tls_and_a_token_serves_those_who_have_it(secured: Secured) -> None:
    """TLS on both ports (mutual for peers), and a token for clients."""
    with secured.client() as client:
        client.put("x", 1)
        found = client.get("x")
        assert found is not None
        assert found.value == 1
        leader = client.status("n1").leader
        heir = next(node.name for node in secured.nodes if node.name != leader)
        assert client.transfer(heir) == heir
        client.put("x", 2)


def test_without_the_token_there_is_nothing_but_health(secured: Secured) -> None:
    """Without the token there is nothing but health."""
    context = ssl.create_default_context(cafile=str(secured.authority))
    with httpx.Client(verify=context, trust_env=False) as http:
        for route in ROUTES:
            for authorization in ("", "Bearer", f"Bearer {TOKEN}x", f"Bearer {TOKEN[:-1]}", TOKEN, f"Basic {TOKEN}"):
                headers = {"authorization": authorization} if authorization else {}
                url = secured.nodes["n1"].url + route.path.replace("{key}", "x")
                answer = http.request(route.method, url, headers=headers)
                if route.path.encode() in PUBLIC_PATHS:
                    assert answer.status_code == 200
                else:
                    assert (answer.status_code, answer.json()["code"]) == (401, "unauthorized")
                    assert answer.json()["definite"] is True
                    assert answer.headers["www-authenticate"] == "Bearer"
    with secured.client("wrong") as client, pytest.raises(KvError, match="unauthorized"):
        client.put("x", 3)


def test_a_client_that_does_not_know_the_authority_or_speaks_no_tls_gets_nothing(secured: Secured) -> None:
    url = secured.nodes["n1"].url
    with pytest.raises(httpx.TransportError):
        httpx.get(url + "/health", trust_env=False)
    with pytest.raises(httpx.TransportError):
        httpx.get(url.replace("https://", "http://") + "/health", trust_env=False)


def test_the_peer_port_refuses_strangers(secured: Secured) -> None:
    """The peer port refuses strangers: those without a certificate, with one of another authority, or with one of another node."""
    hello = wire.Hello(wire.VERSION, "test", "n2", "n1")
    own = certificates.certify(secured.folder, "n2")
    other = certificates.certify(secured.folder, "n3")
    certificates.make_authority(secured.folder, "stranger")
    foreign = certificates.certify(secured.folder, "n4", "stranger")
    assert b"welcome" in greeted(secured, secured.context(own), "n1", hello)
    for certificate in (None, foreign, other):
        assert greeted(secured, secured.context(certificate), "n1", hello) == b""
    assert greeted(secured, secured.context(own), "n1", wire.Hello(wire.VERSION, "other", "n2", "n1")) == b""
    assert greeted(secured, secured.context(own), "n1", wire.Hello(wire.VERSION + 1, "test", "n2", "n1")) == b""


def test_a_connection_that_says_nothing_of_tls_does_not_stay(secured: Secured) -> None:
    address = ("127.0.0.1", secured.nodes.peer_ports["n1"])
    with (
        socket.create_connection(address, timeout=real.PATIENCE_SECONDS) as silent,
        contextlib.suppress(ConnectionError),
    ):
        assert silent.recv(1) == b""


def test_a_node_says_which_of_its_files_it_cannot_use(tmp_path: Path) -> None:
    cluster = real.Nodes(tmp_path, 1)
    with contextlib.closing(cluster):
        node = cluster["n1"]
        assert node.start("--tls-certificate", "/nowhere.pem").wait() == 2
        assert "--tls-certificate, --tls-key and --tls-authority must all name files" in node.read_stderr()
        empty = tmp_path / "token"
        empty.write_text(" \n")
        assert node.start("--token-file", str(empty)).wait() == 2
        assert f"{empty} must contain a token" in node.read_stderr()


def test_who_is_turned_away() -> None:
    assert check_authorization(b"/kv/x", b"", b"") is None
    assert check_authorization(b"/kv/x", b"Bearer t", b"t") is None
    assert check_authorization(b"/health?x", b"", b"t") is None
    for target, authorization in ((b"/kv/x", b""), (b"/healthy", b""), (b"/kv/x", b"Bearer "), (b"/kv/x", b"bearer t")):
        assert check_authorization(target, authorization, b"t") is not None


def test_the_names_in_a_certificate() -> None:
    assert get_dns_names(None) == frozenset()
    assert get_dns_names({"subjectAltName": (("DNS", "n1"), ("IP Address", "127.0.0.1"))}) == {"n1"}
