"""Certificates for clusters to play with and for tests, made by the openssl command: an authority, and what it signs for nodes."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

from splitbrain.harness.util.errors import UsageError

DAYS = "30"
KEY = ("-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes")


def create_certificate_authority(folder: Path, name: str = "authority") -> Path:
    """A new authority; its certificate in PEM. Raises UsageError where there is no openssl command."""
    certificate = folder / f"{name}.pem"
    _openssl(
        *("req", "-x509", *KEY, "-days", DAYS, "-subj", f"/CN={name}"),
        *("-keyout", str(folder / f"{name}.key"), "-out", str(certificate)),
    )
    return certificate


def issue_node_certificate(folder: Path, node: str, authority: str = "authority") -> tuple[Path, Path]:
    """A certificate that names a node and this machine, and its key; signed by an authority made in the same folder."""
    request, certificate, key = (folder / f"{node}.{kind}" for kind in ("csr", "pem", "key"))
    extensions = folder / f"{node}.ext"
    extensions.write_text(f"subjectAltName=DNS:{node},DNS:localhost,IP:127.0.0.1\n", encoding="ascii")
    _openssl("req", *KEY, "-subj", f"/CN={node}", "-keyout", str(key), "-out", str(request))
    _openssl(
        *("x509", "-req", "-in", str(request), "-days", DAYS, "-extfile", str(extensions), "-out", str(certificate)),
        *("-CA", str(folder / f"{authority}.pem"), "-CAkey", str(folder / f"{authority}.key"), "-CAcreateserial"),
    )
    return certificate, key


def _openssl(*words: str) -> None:
    if shutil.which("openssl") is None:
        raise UsageError("certificates are made by the openssl command, which is not on PATH: install it")
    subprocess.run(["openssl", *words], check=True, capture_output=True)
