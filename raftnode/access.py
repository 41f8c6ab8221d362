"""Provides optional access control: TLS for clients, mutual TLS between peers, and a bearer token for clients.

A peer proves its identity with a certificate that contains its node id, such as `n2`. On an outgoing connection, that
must be the id of the node that was dialled. On an incoming connection, it must be the id that the peer gives in its
first message (Hello). Addresses are not checked, because an address may belong to a proxy.

A TLS handshake must finish within HANDSHAKE_TIMEOUT_SECONDS. The node limits its number of open connections, but counts
a connection only after its handshake.
"""

from __future__ import annotations

import hmac
import ssl
from dataclasses import dataclass
from typing import Any

from .answers import HttpAnswer, error_response

PUBLIC_PATHS = frozenset({b"/health"})  # Requests for these paths need no bearer token.
HANDSHAKE_TIMEOUT_SECONDS = 5.0


@dataclass(frozen=True, slots=True)
class TlsFiles:
    """The paths of a node's TLS files, in PEM format.

    The certificate must list these subject alternative names: the node's id, and the host names that clients connect
    to.
    """

    certificate: str
    key: str
    authority: str  # the certificate authority that signed the certificates of all nodes


@dataclass(frozen=True, slots=True)
class TlsContexts:
    """Holds one TLS context for each kind of connection: clients, inbound peers and outbound peers."""

    clients: ssl.SSLContext
    inbound_peers: ssl.SSLContext
    outbound_peers: ssl.SSLContext


def load_tls_contexts(files: TlsFiles) -> TlsContexts:
    """Loads the certificates. Raises OSError, which includes ssl.SSLError, if a file is missing or invalid."""
    clients = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    inbound_peers = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    outbound_peers = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)  # verifies that the certificate names the peer's id
    for context in (clients, inbound_peers, outbound_peers):
        context.minimum_version = ssl.TLSVersion.TLSv1_2
        context.load_cert_chain(files.certificate, files.key)
    for context in (inbound_peers, outbound_peers):
        context.verify_mode = ssl.CERT_REQUIRED
        context.load_verify_locations(files.authority)
    return TlsContexts(clients, inbound_peers, outbound_peers)


def get_certificate_dns_names(certificate: dict[str, Any] | None) -> frozenset[str]:
    """Returns the DNS names in a verified peer certificate. They are the node ids that the peer may use."""
    return frozenset(value for kind, value in (certificate or {}).get("subjectAltName", ()) if kind == "DNS")


def read_token(path: str) -> bytes:
    """Reads the bearer token from a file. A token on the command line would be visible in `ps`.

    Raises OSError if the file cannot be read, and ValueError unless it contains exactly one ASCII word.
    """
    with open(path, "rb") as file:
        token = file.read().strip()
    if not token or not token.isascii() or b" " in token:
        raise ValueError(f"{path} must contain a token: one ASCII word")
    return token


def check_authorization(target: bytes, authorization: bytes, token: bytes) -> HttpAnswer | None:
    """Returns a 401 response if the request lacks a required token, and None if the request may proceed.

    An empty `token` disables the check. The comparison takes constant time.
    """
    if not token or target.partition(b"?")[0] in PUBLIC_PATHS or hmac.compare_digest(authorization, b"Bearer " + token):
        return None
    message = "send the header Authorization: Bearer <token>, with the token of this cluster"
    return error_response(401, "unauthorized", message, definite=True, headers=(("www-authenticate", "Bearer"),))
