"""Creates a certificate authority and node certificates with the openssl command, for dev clusters and tests."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

from splitbrain.harness.util.errors import UsageError

VALIDITY_DAYS = "30"
NEW_KEY_OPTIONS = ("-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes")


def create_certificate_authority(folder: Path, name: str = "authority") -> Path:
    """Creates a certificate authority and returns its PEM certificate. Raises `UsageError` if openssl is missing."""
    certificate = folder / f"{name}.pem"
    run_openssl(
        *("req", "-x509", *NEW_KEY_OPTIONS, "-days", VALIDITY_DAYS, "-subj", f"/CN={name}"),
        *("-addext", "keyUsage=critical,keyCertSign,cRLSign"),  # Clients demand it since Python 3.13.
        *("-keyout", str(folder / f"{name}.key"), "-out", str(certificate)),
    )
    return certificate


def issue_node_certificate(folder: Path, node: str, authority: str = "authority") -> tuple[Path, Path]:
    """Creates a TLS certificate and key that are valid for the node's name and for localhost, and returns their paths.

    The certificate authority that signs the certificate must already exist in the same folder.
    """
    request, certificate, key = (folder / f"{node}.{suffix}" for suffix in ("csr", "pem", "key"))
    extensions = folder / f"{node}.ext"
    extensions.write_text(f"subjectAltName=DNS:{node},DNS:localhost,IP:127.0.0.1\n", encoding="ascii")
    run_openssl("req", *NEW_KEY_OPTIONS, "-subj", f"/CN={node}", "-keyout", str(key), "-out", str(request))
    run_openssl(
        *("x509", "-req", "-in", str(request), "-days", VALIDITY_DAYS),
        *("-extfile", str(extensions), "-out", str(certificate)),
        *("-CA", str(folder / f"{authority}.pem"), "-CAkey", str(folder / f"{authority}.key"), "-CAcreateserial"),
    )
    return certificate, key


def run_openssl(*arguments: str) -> bytes:
    if shutil.which("openssl") is None:
        raise UsageError("certificates are made by the openssl command, which is not on PATH: install it")
    return subprocess.run(["openssl", *arguments], check=True, capture_output=True).stdout
