"""Tests `campaign --store`: it checks its address first, uploads the results at the end, and creates no bucket."""

from __future__ import annotations

import socket
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from splitbrain.harness.__main__ import run_command_line
from splitbrain.harness.campaigns import uploads
from splitbrain.harness.campaigns.executors.dask import install_and_import
from splitbrain.harness.campaigns.uploads import check_destination_writable, upload_campaign
from splitbrain.harness.run_dir import ResultsWriteError
from splitbrain.harness.util.errors import UsageError


class FakeObjectStore:
    """Behaves like s3fs: `isfile` hides errors, and `makedirs` creates a missing bucket."""

    def __init__(self) -> None:
        self.buckets = {"results"}
        self.keys: set[str] = set()
        self.may_delete = True
        self.installed: list[str] = []

    def install_and_import(self, _module: str, _log_message: object, libraries: list[str]) -> Any:
        self.installed += libraries
        return SimpleNamespace(url_to_fs=lambda address: (self, address.partition("://")[2]))

    def isfile(self, path: str) -> bool:
        return path in self.keys

    def makedirs(self, path: str, *, exist_ok: bool) -> None:
        self.buckets.add(path.partition("/")[0])

    def put_file(self, _source: str, path: str) -> None:
        if path.partition("/")[0] not in self.buckets:
            raise FileNotFoundError("The specified bucket does not exist")
        self.keys.add(path)

    def rm_file(self, path: str) -> None:
        if not self.may_delete:
            raise PermissionError("Access Denied")
        self.keys.remove(path)


@pytest.fixture
def object_store(monkeypatch: pytest.MonkeyPatch) -> FakeObjectStore:
    store = FakeObjectStore()
    monkeypatch.setattr(uploads, "install_and_import", store.install_and_import)
    return store


@pytest.fixture
def results(tmp_path: Path) -> Path:
    folder = tmp_path / "nightly-1"
    (folder / "run").mkdir(parents=True)
    (folder / "run" / "run.json").write_text("{}")
    (folder / "latest").symlink_to("run")
    return folder


@pytest.mark.thorough
def test_results_are_copied_to_a_new_folder(results: Path, tmp_path: Path) -> None:
    address = f"file://{tmp_path}/new/there"
    check_destination_writable(address, print)
    assert list((tmp_path / "new" / "there").iterdir()) == []
    assert upload_campaign(results, address, print) == f"{address}/nightly-1"
    assert (tmp_path / "new" / "there" / "nightly-1" / "run" / "run.json").read_text() == "{}"


@pytest.mark.parametrize(
    "address, message",
    [
        ("nothing://x", "cannot write to nothing://x"),
        ("{results}/run/run.json", "is a file"),
        ("{results}/run/run.json/below", "cannot write to"),
    ],
)
def test_unusable_address_is_rejected(address: str, message: str, results: Path) -> None:
    with pytest.raises(UsageError, match=message):
        check_destination_writable(address.format(results=results), print)


def test_failed_upload_after_the_campaign_is_not_a_usage_error(results: Path) -> None:
    """A usage error would hide the campaign's outcome."""
    with pytest.raises(ResultsWriteError, match=f"they are in {results}"):
        upload_campaign(results, "nothing://x", print)


def test_missing_bucket_is_rejected_before_the_first_run(
    object_store: FakeObjectStore, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    file = tmp_path / "one.toml"
    file.write_text('name = "one"\n[[matrix]]\nclusters = ["sim"]\nseeds = [1]\ntime = 5\n')
    status = run_command_line(["campaign", str(file), "--out", str(tmp_path / "out"), "--store", "s3://resluts/ours"])
    assert status == 2
    assert "the bucket must already exist" in capsys.readouterr().err
    assert not (tmp_path / "out").exists()
    assert object_store.buckets == {"results"}


@pytest.mark.parametrize("scheme", ["s3", "gs", "az", "simplecache::s3"])
def test_copying_never_creates_a_bucket(object_store: FakeObjectStore, results: Path, scheme: str) -> None:
    with pytest.raises(ResultsWriteError, match="bucket does not exist"):
        upload_campaign(results, f"{scheme}://resluts/ours", print)
    assert object_store.buckets == {"results"}


def test_permission_to_write_without_deleting_is_enough(object_store: FakeObjectStore) -> None:
    object_store.may_delete = False
    messages: list[str] = []
    check_destination_writable("s3://results", messages.append)
    (probe,) = object_store.keys
    assert probe.removeprefix("results/") in messages[0]


@pytest.mark.parametrize(
    "scheme, libraries",
    [("az", ["adlfs"]), ("abfs", ["adlfs"]), ("gs", ["gcsfs"]), ("s3", ["s3fs"]), ("file", [])],
)
def test_library_for_the_url_scheme_is_installed(
    object_store: FakeObjectStore, scheme: str, libraries: list[str]
) -> None:
    check_destination_writable(f"{scheme}://results", print)
    assert [library.partition("==")[0] for library in object_store.installed] == ["fsspec", *libraries]


@pytest.fixture
def s3(monkeypatch: pytest.MonkeyPatch) -> Iterator[Any]:
    """Yields an s3fs client of a local S3 server that has the bucket `results`."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        port = listener.getsockname()[1]
    server = install_and_import("moto.server", print, ["moto[server]==5.2.7"]).ThreadedMotoServer(
        ip_address="127.0.0.1", port=port
    )
    server.start()
    monkeypatch.setenv("AWS_ENDPOINT_URL", f"http://127.0.0.1:{port}")
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", "x")
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "x")
    monkeypatch.setenv("AWS_DEFAULT_REGION", "us-east-1")
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    try:
        client, _ = install_and_import(
            "fsspec.core", print, [uploads.FSSPEC, uploads.LIBRARY_BY_SCHEME["s3"]]
        ).url_to_fs("s3://")
        client.mkdir("results")
        yield client
    finally:
        server.stop()


@pytest.mark.slow
@pytest.mark.thorough
def test_results_are_copied_to_an_s3_server(s3: Any, results: Path) -> None:
    with pytest.raises(UsageError, match="the bucket must already exist"):
        check_destination_writable("s3://resluts/ours", print)
    with pytest.raises(ResultsWriteError):
        upload_campaign(results, "s3://resluts/ours", print)
    assert s3.ls("", refresh=True) == ["results"]

    check_destination_writable("s3://results/ours", print)
    upload_campaign(results, "s3://results/ours", print)
    assert s3.find("results") == ["results/ours/nightly-1/run/run.json"]
    assert s3.cat_file("results/ours/nightly-1/run/run.json") == b"{}"


def test_password_of_the_address_is_never_printed(object_store, results):
    address, messages = "s3://ci:Hs4-pw-91@results/nights", []
    with pytest.raises(UsageError) as refusal:
        check_destination_writable(address, messages.append)
    object_store.buckets.add("ci:Hs4-pw-91@results")
    messages += [upload_campaign(results, address, messages.append), str(refusal.value)]
    assert all("s3://ci:***@results/nights" in message and "Hs4" not in message for message in messages)
