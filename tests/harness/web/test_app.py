"""Tests `splitbrain serve`: the list of runs, live progress, access control, and confinement to the results folder."""

from __future__ import annotations

import io
import os
import re
import socket
import tempfile
import time
import zipfile
from collections.abc import Iterator
from pathlib import Path

import httpx
import msgspec
import pytest

from splitbrain.harness.reports.run_report import write_report
from splitbrain.harness.web.app import create_results_app
from splitbrain.harness.web.live_runs import LiveRunIndex
from splitbrain.harness.web.run_list_page import RUNS_PER_PAGE
from tests.support.harness.cli import RunCli
from tests.support.harness.sample_run_folder import write_run_folder
from tests.support.harness.scripted_nights import COMMIT_A, COMMIT_B, play_night
from tests.support.harness.web_server import serve_in_thread

HOSTILE_HTML = "<script>alert(1)</script>"


@pytest.fixture(scope="module")
def results(tmp_path_factory: pytest.TempPathFactory) -> Path:
    results_folder = tmp_path_factory.mktemp("served") / "results"
    for name, violation in (
        ("20261124T101500.000Z-local-current-7", False),
        ("20261124T101600.000Z-local-bug-7", True),
    ):
        write_report(write_run_folder(results_folder / "runs" / name, violation=violation))
    (results_folder.parent / "secret.txt").write_text("nobody's business")
    (results_folder / "out").symlink_to(results_folder.parent)
    return results_folder


@pytest.fixture(scope="module")
def client(results: Path) -> Iterator[httpx.Client]:
    with serve_in_thread(create_results_app(results)) as client:
        yield client


def add_run(results: Path, name: str, **metadata: object) -> None:
    folder = results / "many" / name
    folder.mkdir(parents=True)
    (folder / "run.json").write_bytes(msgspec.json.encode({"outcome": "pass", "cluster": "sim", "seed": 1, **metadata}))


def test_violations_are_listed_first_and_link_to_their_reports(client: httpx.Client) -> None:
    page = client.get("/").text
    assert page.index('class="outcome violation"') < page.index('class="outcome pass"')
    report = client.get("/files/runs/20261124T101600.000Z-local-bug-7/report.html")
    assert report.status_code == 200
    assert "Violation" in report.text


def test_query_filters_select_runs_and_invalid_page_numbers_are_tolerated(client: httpx.Client) -> None:
    assert [run["outcome"] for run in client.get("/runs.json").json()] == ["violation", "pass"]
    assert [run["outcome"] for run in client.get("/runs.json?search=quorum+read").json()] == ["violation"]
    assert [run["outcome"] for run in client.get("/runs.json?outcome=pass").json()] == ["pass"]
    assert client.get("/runs.json?build=none-of-that-name").json() == []
    assert "No run matches these filters" in client.get("/?search=nothing-of-the-kind").text
    for page in ("0", "-3", "99", "x"):
        assert client.get("/", params={"page": page}).status_code == 200


@pytest.mark.parametrize(
    "url",
    [
        "/files/../secret.txt",
        "/files/%2e%2e/secret.txt",
        "/files/out/secret.txt",
        "/zip/%2e%2e/results",
        "/zip/out/results",
        "/compare/%2e%2e",
    ],
)
def test_url_that_leaves_the_results_folder_is_not_found(client: httpx.Client, url: str) -> None:
    response = client.get(url)
    assert response.status_code == 404
    assert "nobody's business" not in response.text


def test_folder_of_a_run_has_a_listing(client: httpx.Client) -> None:
    page = client.get("/files/runs/20261124T101600.000Z-local-bug-7/nodes/")
    assert page.status_code == 200
    assert '<a href="./n1/">n1/</a>' in page.text
    assert client.get("/files/runs/no-such-run/").status_code == 404


def test_failed_zip_download_leaves_no_temporary_file(
    client: httpx.Client, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def raise_disk_full(*_: object) -> None:
        raise OSError(28, "No space left on device")

    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    monkeypatch.setattr(zipfile.ZipFile, "write", raise_disk_full)
    assert client.get("/zip/runs/20261124T101600.000Z-local-bug-7").status_code == 507
    assert list(tmp_path.iterdir()) == []


def test_zip_download_contains_the_files_of_the_run(client: httpx.Client, results: Path) -> None:
    name = "20261124T101600.000Z-local-bug-7"
    archive = zipfile.ZipFile(io.BytesIO(client.get(f"/zip/runs/{name}").content))
    assert archive.testzip() is None
    assert archive.read(f"{name}/history.jsonl") == (results / "runs" / name / "history.jsonl").read_bytes()


def test_live_stream_starts_with_the_current_status(client: httpx.Client) -> None:
    with client.stream("GET", "/live") as response:
        line = next(response.iter_lines())
    assert msgspec.json.decode(line.removeprefix("data: ")) == {"underway": [], "mark": "2-0"}


def test_foreign_host_header_is_rejected_without_a_token(results: Path) -> None:
    with serve_in_thread(create_results_app(results), "elsewhere.example") as client:
        assert client.get("/runs.json").status_code == 400


def test_token_is_required_and_accepted_in_the_query_a_cookie_or_a_header(results: Path) -> None:
    with serve_in_thread(create_results_app(results, "a-token"), "elsewhere.example") as client:
        assert client.get("/").status_code == 401
        assert client.get("/?token=another").status_code == 401
        assert client.get("/runs.json", headers={"Authorization": "Bearer a-token"}).status_code == 200
        redirect = client.get("/?token=a-token&outcome=pass")
        assert redirect.headers["location"] == "/?outcome=pass"  # The redirect removes the token from the URL.
        cookie = redirect.headers["set-cookie"].partition(";")[0]
        assert client.get("/?outcome=pass", headers={"Cookie": cookie}).status_code == 200


def test_run_list_escapes_html_and_survives_a_corrupt_run(tmp_path: Path) -> None:
    add_run(tmp_path, "20261124T101500.000Z-a", build=HOSTILE_HTML, reasons=[HOSTILE_HTML], outcome="violation")
    add_run(tmp_path, "20261124T101600.000Z-b")
    (tmp_path / "many" / "20261124T101600.000Z-b" / "run.json").write_text("{")
    with serve_in_thread(create_results_app(tmp_path)) as client:
        page = client.get("/").text
    assert HOSTILE_HTML not in page
    assert "&lt;script&gt;alert(1)" in page


def test_run_list_is_paginated_and_unchanged_runs_are_not_read_again(tmp_path: Path) -> None:
    for number in range(RUNS_PER_PAGE + 20):
        add_run(tmp_path, f"20261124T{number:06}.000Z-x", seed=number)
    with serve_in_thread(create_results_app(tmp_path)) as client:
        assert client.get("/").text.count('class="outcome pass"') == RUNS_PER_PAGE
        assert client.get("/?page=2").text.count('class="outcome pass"') == 20
    index = LiveRunIndex(tmp_path)
    before = index.list_runs()
    assert all(now is then for now, then in zip(index.list_runs(), before, strict=True))


def test_active_run_is_listed_as_in_progress_but_an_idle_run_is_not(tmp_path: Path) -> None:
    add_run(tmp_path, "20261124T101500.000Z-now", outcome=None, phase="started", build="current")
    folder = tmp_path / "many" / "20261124T101500.000Z-now"
    lines = [{"i": number, "t": number * 10**9, "type": "invoke"} for number in range(4)]
    (folder / "history.jsonl").write_bytes(
        b"".join(msgspec.json.encode(line) + b"\n" for line in lines) + b'{"i": 4, "t'
    )
    (work,) = LiveRunIndex(tmp_path).list_work_in_progress()
    assert work.status.endswith("events in 3 s") or work.status.endswith("events in 2 s")
    for path in (*folder.iterdir(), folder):
        os.utime(path, (time.time() - 3600,) * 2)
    assert LiveRunIndex(tmp_path).list_work_in_progress() == []


def test_only_an_active_run_is_called_running(tmp_path: Path) -> None:
    add_run(tmp_path, "20261124T101500.000Z-now", outcome=None, phase="started")
    folder = tmp_path / "many" / "20261124T101500.000Z-now"
    with serve_in_thread(create_results_app(tmp_path)) as client:
        page = client.get("/").text
        assert (">running<" in page, "stopped" in page) == (True, False)
        for path in (*folder.iterdir(), folder):
            os.utime(path, (time.time() - 3600,) * 2)
        page = client.get("/").text
        assert (">running<" in page, "stopped" in page) == (False, True)


def test_nights_are_linked_and_their_builds_told_apart(tmp_path: Path) -> None:
    reports = play_night(tmp_path, COMMIT_A), play_night(tmp_path, COMMIT_B, 2)
    with serve_in_thread(create_results_app(tmp_path / "results")) as client:
        for url in ("/", "/nights"):
            links = set(re.findall(r'href="(/files/[^"]*index.html)"', client.get(url).text))
            assert links == {f"/files/{report.folder.name}/index.html" for report in reports}
            assert all(client.get(link).status_code == 200 for link in links)
        assert "2 of 6 runs" in client.get("/nights").text
        assert {run["commit"] for run in client.get(f"/runs.json?build_id={COMMIT_A[:12]}").json()} == {COMMIT_A}


@pytest.mark.parametrize(
    "reason, kind",
    [
        ("safety: commit-on-quorum: n1 commits index 7: one copy too few", "commit-on-quorum/one-too-few"),
        ("safety: register is not linearizable: Read returned 5, but 5 was overwritten by write 6", "stale-read"),
    ],
)
def test_violation_kind_is_its_failure_signature(tmp_path: Path, reason: str, kind: str) -> None:
    add_run(tmp_path, "20261124T101500.000Z-a", reasons=[reason], outcome="violation")
    (entry,) = LiveRunIndex(tmp_path).list_runs()
    assert entry.kind == kind


def test_report_written_after_the_first_listing_is_linked(tmp_path: Path) -> None:
    """The server polls once a second, so it can see a run that has ended but has no report yet."""
    add_run(tmp_path, "20261124T101500.000Z-a")
    index = LiveRunIndex(tmp_path)
    assert [entry.link for entry in index.list_runs()] == [""]
    (tmp_path / "many" / "20261124T101500.000Z-a" / "report.html").write_text("here")
    assert [entry.link for entry in index.list_runs()] == ["many/20261124T101500.000Z-a/report.html"]


def test_port_in_use_is_a_usage_error(tmp_path: Path, splitbrain: RunCli) -> None:
    with socket.create_server(("127.0.0.1", 0)) as occupying_socket:
        port = str(occupying_socket.getsockname()[1])
        for arguments in (("serve", "--out", str(tmp_path)), ("play",)):
            process = splitbrain(*arguments, "--port", port)
            assert (process.returncode, process.stdout) == (2, "")
            assert "choose another --port" in process.stderr


def test_serving_on_a_public_address_without_a_token_is_a_usage_error(tmp_path: Path, splitbrain: RunCli) -> None:
    process = splitbrain("serve", "--out", str(tmp_path), "--host", "192.0.2.1")
    assert process.returncode == 2
    assert "give a --token" in process.stderr


def test_campaign_in_progress_reports_its_fraction_done(tmp_path: Path) -> None:
    folder = tmp_path / "night-1"
    folder.mkdir()
    (folder / "runs.jsonl").write_text('{"at": 10.0}\n{"at": 30.0}\n')
    for metadata, status, fraction_done in (
        ({"asked": 8, "ended": False}, "2 of 8 runs", 0.25),
        ({"asked": 0, "ended": False, "seconds": 60}, "2 runs", 0.5),
    ):
        (folder / "campaign.json").write_bytes(msgspec.json.encode(metadata))
        index = LiveRunIndex(tmp_path)
        (work,) = index.list_work_in_progress()
        assert (work.name, work.status, work.fraction_done) == ("night-1", status, fraction_done)
        assert index.list_work_in_progress() == [work]
    with (folder / "runs.jsonl").open("a") as journal:
        journal.write('{"at": 45.0}\n{"at": 5')  # The last line is still being written.
    assert [(work.status, work.fraction_done) for work in index.list_work_in_progress()] == [("3 runs", 0.75)]
    (folder / "campaign.json").write_text('{"version": 1, "plans": [], "done": []}')
    assert LiveRunIndex(tmp_path).list_work_in_progress() == []
