"""Copies a campaign's results to an fsspec address, such as s3://bucket/nightly, sftp://host/path, or a folder."""

from __future__ import annotations

import tempfile
from pathlib import Path

from splitbrain.harness.adapters.dependencies import LogMessage
from splitbrain.harness.campaigns.executors.dask import install_and_import
from splitbrain.harness.run_dir import ResultsWriteError
from splitbrain.harness.util.errors import UsageError

FSSPEC = "fsspec==2026.9.0"
OBJECT_STORE_LIBRARIES = {
    **dict.fromkeys(("s3", "s3a"), "s3fs==2026.9.0"),
    **dict.fromkeys(("gs", "gcs"), "gcsfs==2026.9.0"),
    **dict.fromkeys(("az", "abfs", "abfss"), "adlfs"),
}
LIBRARIES = {**OBJECT_STORE_LIBRARIES, "sftp": "paramiko"}
"""Maps a URL scheme to the library that fsspec needs for it."""


class Destination:
    """A folder or key prefix that receives results. Its methods raise whatever the scheme's library raises."""

    def __init__(self, address: str, say: LogMessage) -> None:
        scheme = _scheme_of(address)
        libraries = [FSSPEC]
        if scheme in LIBRARIES:
            libraries.append(LIBRARIES[scheme])
        self._filesystem, self._root = install_and_import("fsspec.core", say, libraries).url_to_fs(address)
        self._has_directories = scheme not in OBJECT_STORE_LIBRARIES

    def is_file(self) -> bool:
        return bool(self._filesystem.isfile(self._root))

    def upload(self, source: Path, name: str) -> None:
        path = self._path_of(name)
        # Object stores need no directories, and their `makedirs` creates the bucket if its name is mistyped.
        if self._has_directories:
            self._filesystem.makedirs(path.rpartition("/")[0] or "/", exist_ok=True)
        self._filesystem.put_file(str(source), path)

    def remove(self, name: str) -> None:
        self._filesystem.rm_file(self._path_of(name))

    def _path_of(self, name: str) -> str:
        return f"{self._root.rstrip('/')}/{name}"


def check_writable(address: str, say: LogMessage) -> None:
    """Writes and removes a small file, so that a wrong address or wrong credentials show before the campaign starts.

    Only a write proves anything: fsspec's `isfile` and `exists` turn every error into False. Raises `UsageError`.
    """
    with tempfile.NamedTemporaryFile(prefix="splitbrain-write-test-") as file:
        probe = Path(file.name)
        probe.write_text("Splitbrain wrote this file to test its access. You can delete it.\n", encoding="utf-8")
        try:
            destination = Destination(address, say)
            if destination.is_file():
                raise UsageError(f"{address} is a file, and results need a folder")
            destination.upload(probe, probe.name)
        except UsageError:
            raise
        except Exception as error:
            advice = "check the address and your right to write there"
            if _scheme_of(address) in OBJECT_STORE_LIBRARIES:
                advice = "check the address, the endpoint and the credentials; the bucket must already exist"
            raise UsageError(f"cannot write to {address}: {_describe(error)}; {advice}") from error
    try:
        destination.remove(probe.name)
    except Exception as error:  # noqa: BLE001 - a policy that only allows writing is enough for the results
        say(f"the test file {probe.name} stays in {address}, because it cannot be removed: {_describe(error)}")


def upload_campaign(folder: Path, address: str, say: LogMessage) -> str:
    """Copies a campaign's folder to `address`, and returns the address of the copy. Raises `StoreError`."""
    say(f"copying {folder.name} to {address}")
    try:
        destination = Destination(address, say)
        for path in sorted(folder.rglob("*")):
            if path.is_file() and not path.is_symlink():
                destination.upload(path, f"{folder.name}/{path.relative_to(folder)}")
    except Exception as error:
        raise ResultsWriteError(
            f"cannot copy the results to {address}: {_describe(error)}; they are in {folder}"
        ) from error
    return f"{address.rstrip('/')}/{folder.name}"


def _scheme_of(address: str) -> str:
    """Returns "s3" for s3://bucket and for a chain such as simplecache::s3://bucket, and "file" for a plain path."""
    schemes, separator, _ = address.partition("://")
    if not separator:
        return "file"
    return schemes.rpartition("::")[2]


def _describe(error: Exception) -> str:
    return f"{type(error).__name__}: {error}"
