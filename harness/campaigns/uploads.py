"""Copies a campaign's results to an fsspec address, such as s3://bucket/nightly, sftp://host/path, or a folder."""

from __future__ import annotations

import tempfile
from collections.abc import Sequence
from pathlib import Path

from splitbrain.harness.adapters.preparation.dependencies import LogMessage
from splitbrain.harness.campaigns.executors.dask import install_and_import
from splitbrain.harness.run_dir import ResultsWriteError
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.secrets.detection import find_secrets, hide_login

FSSPEC = "fsspec==2026.9.0"
OBJECT_STORE_LIBRARIES = {
    **dict.fromkeys(("s3", "s3a"), "s3fs==2026.9.0"),
    **dict.fromkeys(("gs", "gcs"), "gcsfs==2026.9.0"),
    **dict.fromkeys(("az", "abfs", "abfss"), "adlfs"),
}
LIBRARY_BY_SCHEME = {**OBJECT_STORE_LIBRARIES, "sftp": "paramiko"}
"""Maps a URL scheme to the library that fsspec needs for it."""


class UploadDestination:
    """A folder or key prefix to which results are uploaded. Errors of fsspec and its backends are not caught."""

    def __init__(self, address: str, log_message: LogMessage) -> None:
        scheme = _parse_url_scheme(address)
        libraries = [FSSPEC]
        if scheme in LIBRARY_BY_SCHEME:
            libraries.append(LIBRARY_BY_SCHEME[scheme])
        self._filesystem, self._root = install_and_import("fsspec.core", log_message, libraries).url_to_fs(address)
        self._has_directories = scheme not in OBJECT_STORE_LIBRARIES

    def is_file(self) -> bool:
        return bool(self._filesystem.isfile(self._root))

    def upload_file(self, source: Path, name: str) -> None:
        path = self._build_remote_path(name)
        # `makedirs` is skipped for object stores such as S3. They need no directories, and the call would create a new
        # bucket if the user had mistyped the bucket's name.
        if self._has_directories:
            self._filesystem.makedirs(path.rpartition("/")[0] or "/", exist_ok=True)
        self._filesystem.put_file(str(source), path)

    def remove_file(self, name: str) -> None:
        self._filesystem.rm_file(self._build_remote_path(name))

    def _build_remote_path(self, name: str) -> str:
        return f"{self._root.rstrip('/')}/{name}"


def check_destination_writable(address: str, log_message: LogMessage) -> None:
    """Writes and removes a small file at the upload address, to catch a wrong address before the campaign starts.

    A read-only check would not work: fsspec's `isfile` and `exists` return False for every error, including wrong
    credentials. Raises `UsageError` if the write fails.
    """
    with tempfile.NamedTemporaryFile(prefix="splitbrain-write-test-") as file:
        probe = Path(file.name)
        probe.write_text("Splitbrain wrote this file to test its access. You can delete it.\n", encoding="utf-8")
        try:
            destination = UploadDestination(address, log_message)
            if destination.is_file():
                raise UsageError(f"{hide_login(address)} is a file, and results need a folder")
            destination.upload_file(probe, probe.name)
        except UsageError:
            raise
        except Exception as error:
            advice = "check the address and your right to write there"
            if _parse_url_scheme(address) in OBJECT_STORE_LIBRARIES:
                advice = "check the address, the endpoint and the credentials; the bucket must already exist"
            reason = _format_exception(error, address)
            raise UsageError(f"cannot write to {hide_login(address)}: {reason}; {advice}") from error
    try:
        destination.remove_file(probe.name)
    except Exception as error:  # noqa: BLE001 - a policy that only allows writing is enough for the results
        log_message(
            f"the test file {probe.name} stays in {hide_login(address)}, because it cannot be removed:"
            f" {_format_exception(error, address)}"
        )


def upload_campaign(folder: Path, address: str, log_message: LogMessage, pages: Sequence[Path] = ()) -> str:
    """Copies a campaign's folder, and these `pages` from beside it, to `address`, and returns the address of the copy.

    Raises `ResultsWriteError` if the copy fails.
    """
    log_message(f"copying {folder.name} to {hide_login(address)}")
    try:
        destination = UploadDestination(address, log_message)
        for path in (*sorted(folder.rglob("*")), *pages):
            if path.is_file() and not path.is_symlink():
                destination.upload_file(path, str(path.relative_to(folder.parent)))
    except Exception as error:
        raise ResultsWriteError(
            f"cannot copy the results to {hide_login(address)}: {_format_exception(error, address)};"
            f" they are in {folder}"
        ) from error
    return f"{hide_login(address).rstrip('/')}/{folder.name}"


def _parse_url_scheme(address: str) -> str:
    """Returns a URL's scheme: "s3" for both s3://bucket and simplecache::s3://bucket, and "file" for a plain path."""
    schemes, separator, _ = address.partition("://")
    if not separator:
        return "file"
    return schemes.rpartition("::")[2]


def _format_exception(error: Exception, address: str) -> str:
    text = f"{type(error).__name__}: {error}"
    for start, end in find_secrets("", address):
        text = text.replace(address[start:end], "***")
    return text
