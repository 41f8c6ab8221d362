"""Secures the connections between a campaign, its scheduler and its workers, which run the code that they receive.

The *key* is one file with a self-signed certificate and its private key. Each side shows it, and trusts nothing else.
"""

from __future__ import annotations

import os
import ssl
from contextlib import suppress
from ipaddress import ip_address
from pathlib import Path
from urllib.parse import urlsplit

from splitbrain.harness.clusters.dev_cluster_tls import NEW_KEY_OPTIONS, run_openssl
from splitbrain.harness.util.errors import UsageError

KEY_VARIABLE = "SPLITBRAIN_WORKER_KEY"
VALIDITY_DAYS = "3650"


def create_key_if_missing() -> Path | None:
    """Returns the file if it is new."""
    if not (name := os.environ.get(KEY_VARIABLE)) or Path(name).exists():
        return None
    subject = ("-days", VALIDITY_DAYS, "-subj", "/CN=splitbrain")
    content = run_openssl("req", "-x509", *NEW_KEY_OPTIONS, *subject, "-keyout", "/dev/stdout", "-out", "/dev/stdout")
    try:
        with open(os.open(name, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file:
            file.write(content)
    except OSError as error:
        raise UsageError(f"{KEY_VARIABLE} names {name}, which cannot be created: {error.strerror}") from error
    return Path(name)


def secure_address(address: str) -> tuple[str, str]:
    """Returns the scheduler's address with the right scheme, and the key's file or "". Raises `UsageError`."""
    location = address.rpartition("://")[2]
    if not (name := os.environ.get(KEY_VARIABLE)):
        if not _is_loopback(location):
            raise UsageError(
                f"{location} is not on loopback, and workers run any code that they receive: set {KEY_VARIABLE} to a"
                " file, which `worker --scheduler` creates, and copy that file to the other machines"
            )
        return address, ""
    try:
        ssl.create_default_context().load_cert_chain(name)
    except OSError as error:
        raise UsageError(f"{KEY_VARIABLE} names {name}, which is not a key of `worker --scheduler`: {error}") from error
    return f"tls://{location}", name


def _is_loopback(location: str) -> bool:
    with suppress(ValueError):
        host = urlsplit(f"//{location}").hostname or ""
        return host == "localhost" or ip_address(host).is_loopback
    return False
