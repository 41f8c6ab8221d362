"""Who may talk to a node: TLS on both ports, mutual between peers, and one token shared by all clients. All of it is optional.

Peers are checked by node id and not by address, since an address may be that of a proxy. The certificate of n2 names `n2`; it must
match the id that was dialled and the id in the Hello. A connection has HANDSHAKE_SECONDS to finish its handshake, and does not count
towards the limit of connections before that.
"""

from __future__ import annotations

import hmac
import ssl
from dataclasses import dataclass
from typing import Any

from .answers import HttpAnswer, error_response

PUBLIC_PATHS = frozenset({b"/health"})  # what needs no token
HANDSHAKE_TIMEOUT_SECONDS = 5.0


@dataclass(frozen=True, slots=True)
class TlsFiles:
    """Files in PEM. The certificate names its node's id, and what clients call it, as subject alternative names."""

    certificate: str
    key: str
    authority: str  # who has signed the certificates of all nodes


@dataclass(frozen=True, slots=True)
class TlsContexts:
    """How connections are secured: clients', those that peers dial, those that this node dials."""

    clients: ssl.SSLContext
    accepting: ssl.SSLContext
    dialling: ssl.SSLContext


def load_tls_contexts(files: TlsFiles) -> TlsContexts:
    """Raises OSError (ssl.SSLError among it) for files that are not there or make no sense."""
    clients = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    accepting = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    dialling = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)  # asks for a certificate that names the peer's id
    for context in (clients, accepting, dialling):
        context.minimum_version = ssl.TLSVersion.TLSv1_2
        context.load_cert_chain(files.certificate, files.key)
    for context in (accepting, dialling):
        context.verify_mode = ssl.CERT_REQUIRED
        context.load_verify_locations(files.authority)
    return TlsContexts(clients, accepting, dialling)


def get_dns_names(certificate: dict[str, Any] | None) -> frozenset[str]:
    """The nodes that a peer's certificate, which was verified, speaks for."""
    return frozenset(value for kind, value in (certificate or {}).get("subjectAltName", ()) if kind == "DNS")


def read_token(path: str) -> bytes:
    """The token in a file: its one line, so that it stands in no list of processes. Raises OSError, ValueError."""
    with open(path, "rb") as file:
        token = file.read().strip()
    if not token or not token.isascii() or b" " in token:
        raise ValueError(f"{path} must contain a token: one ASCII word")
    return token


def check_authorization(target: bytes, authorization: bytes, token: bytes) -> HttpAnswer | None:
    """What a request gets that does not bring the token (b"": there is none); None if it may pass. Takes the same time for every wrong one."""
    if not token or target.partition(b"?")[0] in PUBLIC_PATHS or hmac.compare_digest(authorization, b"Bearer " + token):
        return None
    sentence = "send the header Authorization: Bearer <token>, with the token of this cluster"
    return error_response(401, "unauthorized", sentence, definite=True, headers=(("www-authenticate", "Bearer"),))
