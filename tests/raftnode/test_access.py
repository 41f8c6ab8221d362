"""Tests access control: TLS on both ports, peer certificates, and the client token."""

from __future__ import annotations

import contextlib
import shutil
import socket
import ssl
from collections.abc import Iterator
from pathlib import Path

import httpx
import pytest

from splitbrain.harness.clusters import dev_cluster_tls
from splitbrain.raftnode import wire
from splitbrain.raftnode.access import PUBLIC_PATHS, check_authorization, get_certificate_dns_names
from splitbrain.raftnode.client import Client, KvError
from splitbrain.raftnode.routes import ROUTES
from tests.support.raftnode.loopback_cluster import TIMEOUT_SECONDS, LoopbackCluster

TOKEN = "s3cret-of-this-cluster"


class SecuredCluster:
    """Three nodes with TLS and a token, and the credentials to connect to them."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.authority = dev_cluster_tls.create_certificate_authority(directory)
        token = directory / "token"
        token.write_text(f"{TOKEN}\n")
        self.nodes = LoopbackCluster(directory / "nodes", 3)
        for node in self.nodes:
            certificate, key = dev_cluster_tls.issue_node_certificate(directory, node.name)
            node.arguments += ["--tls-certificate", str(certificate), "--tls-key", str(key)]
            node.arguments += ["--tls-authority", str(self.authority), "--token-file", str(token)]
            node.arguments = [argument.replace("=http://", "=https://") for argument in node.arguments]
            node.url = node.url.replace("http://", "https://")

    def make_client(self, token: str = TOKEN) -> Client:
        urls = {node.name: node.url for node in self.nodes}
        return Client(urls, token=token, authority=str(self.authority))

    def make_tls_context(self, certificate: tuple[Path, Path] | None) -> ssl.SSLContext:
        """Returns a context for dialling a peer port, with an optional client certificate."""
        context = ssl.create_default_context(cafile=str(self.authority))
        if certificate is not None:
            context.load_cert_chain(*certificate)
        return context


@pytest.fixture(scope="module")
def secured_cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SecuredCluster]:
    if shutil.which("openssl") is None:
        pytest.skip("no openssl command here: certificates cannot be made")
    cluster = SecuredCluster(tmp_path_factory.mktemp("secured"))
    with contextlib.closing(cluster.nodes):
        cluster.nodes.start()
        yield cluster


def send_hello(secured_cluster: SecuredCluster, context: ssl.SSLContext, node: str, hello: wire.Hello) -> bytes:
    """Sends a Hello to the peer port of `node`. Returns the reply, or b"" if the node closes the connection."""
    try:
        with (
            socket.create_connection(("127.0.0.1", secured_cluster.nodes.peer_ports[node]), timeout=5) as tcp_socket,
            context.wrap_socket(tcp_socket, server_hostname=node) as connection,
        ):
            connection.sendall(wire.encode(hello))
            return connection.recv(1000)
    except (ssl.SSLError, ConnectionError):
        return b""


def test_secured_cluster_serves_a_client_with_the_token(secured_cluster: SecuredCluster) -> None:
    with secured_cluster.make_client() as client:
        client.put("x", 1)
        result = client.get("x")
        assert result is not None
        assert result.value == 1
        leader = client.status("n1").leader
        transferee = next(node.name for node in secured_cluster.nodes if node.name != leader)
        assert client.transfer(transferee) == transferee
        client.put("x", 2)


def test_only_health_is_served_without_the_token(secured_cluster: SecuredCluster) -> None:
    context = ssl.create_default_context(cafile=str(secured_cluster.authority))
    with httpx.Client(verify=context, trust_env=False) as http:
        for route in ROUTES:
            for authorization in ("", "Bearer", f"Bearer {TOKEN}x", f"Bearer {TOKEN[:-1]}", TOKEN, f"Basic {TOKEN}"):
                headers = {}
                if authorization:
                    headers["authorization"] = authorization
                url = secured_cluster.nodes["n1"].url + route.path.replace("{key}", "x")
                response = http.request(route.method, url, headers=headers)
                if route.path.encode() in PUBLIC_PATHS:
                    assert response.status_code == 200
                else:
                    assert (response.status_code, response.json()["code"]) == (401, "unauthorized")
                    assert response.json()["definite"] is True
                    assert response.headers["www-authenticate"] == "Bearer"
    with secured_cluster.make_client("wrong") as client, pytest.raises(KvError, match="unauthorized"):
        client.put("x", 3)


def test_client_without_the_authority_or_without_tls_cannot_connect(secured_cluster: SecuredCluster) -> None:
    url = secured_cluster.nodes["n1"].url
    with pytest.raises(httpx.TransportError):
        httpx.get(url + "/health", trust_env=False)
    with pytest.raises(httpx.TransportError):
        httpx.get(url.replace("https://", "http://") + "/health", trust_env=False)


def test_peer_port_rejects_invalid_certificates_and_hellos(secured_cluster: SecuredCluster) -> None:
    """A certificate is rejected if it is missing, comes from another authority, or names another node."""
    hello = wire.Hello(wire.VERSION, "test", "n2", "n1")
    n2_certificate = dev_cluster_tls.issue_node_certificate(secured_cluster.directory, "n2")
    n3_certificate = dev_cluster_tls.issue_node_certificate(secured_cluster.directory, "n3")
    dev_cluster_tls.create_certificate_authority(secured_cluster.directory, "stranger")
    foreign_certificate = dev_cluster_tls.issue_node_certificate(secured_cluster.directory, "n4", "stranger")
    assert b"welcome" in send_hello(secured_cluster, secured_cluster.make_tls_context(n2_certificate), "n1", hello)
    for certificate in (None, foreign_certificate, n3_certificate):
        assert send_hello(secured_cluster, secured_cluster.make_tls_context(certificate), "n1", hello) == b""
    assert (
        send_hello(
            secured_cluster,
            secured_cluster.make_tls_context(n2_certificate),
            "n1",
            wire.Hello(wire.VERSION, "other", "n2", "n1"),
        )
        == b""
    )
    assert (
        send_hello(
            secured_cluster,
            secured_cluster.make_tls_context(n2_certificate),
            "n1",
            wire.Hello(wire.VERSION + 1, "test", "n2", "n1"),
        )
        == b""
    )


def test_connection_without_a_tls_handshake_is_closed(secured_cluster: SecuredCluster) -> None:
    address = ("127.0.0.1", secured_cluster.nodes.peer_ports["n1"])
    with (
        socket.create_connection(address, timeout=TIMEOUT_SECONDS) as silent,
        contextlib.suppress(ConnectionError),
    ):
        assert silent.recv(1) == b""


def test_node_reports_unusable_tls_and_token_files(tmp_path: Path) -> None:
    cluster = LoopbackCluster(tmp_path, 1)
    with contextlib.closing(cluster):
        node = cluster["n1"]
        assert node.start("--tls-certificate", "/nowhere.pem").wait() == 2
        assert "--tls-certificate, --tls-key and --tls-authority must all name files" in node.read_stderr()
        empty = tmp_path / "token"
        empty.write_text(" \n")
        assert node.start("--token-file", str(empty)).wait() == 2
        assert f"{empty} must contain a token" in node.read_stderr()


def test_check_authorization_requires_the_exact_token_except_for_health() -> None:
    assert check_authorization(b"/kv/x", b"", b"") is None
    assert check_authorization(b"/kv/x", b"Bearer t", b"t") is None
    assert check_authorization(b"/health?x", b"", b"t") is None
    for target, authorization in ((b"/kv/x", b""), (b"/healthy", b""), (b"/kv/x", b"Bearer "), (b"/kv/x", b"bearer t")):
        assert check_authorization(target, authorization, b"t") is not None


def test_get_dns_names_ignores_other_kinds_of_names() -> None:
    assert get_certificate_dns_names(None) == frozenset()
    assert get_certificate_dns_names({"subjectAltName": (("DNS", "n1"), ("IP Address", "127.0.0.1"))}) == {"n1"}
