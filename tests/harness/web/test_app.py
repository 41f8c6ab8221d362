"""The site over all runs: what is listed, who may see it, and that no address leads out of the results."""

from __future__ import annotations

import io
import os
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
from splitbrain.harness.web.app import RUNS_PER_PAGE, create_results_app
from splitbrain.harness.web.live_runs import LiveRunIndex
from tests.support.harness.cli import RunCli
from tests.support.harness.sample_run_folder import write_run_folder
from tests.support.harness.web_server import serve_in_thread

HOSTILE = "<script>alert(1)</script>"


@pytest.fixture(scope="module")
def results(tmp_path_factory: pytest.TempPathFactory) -> Path:
    place = tmp_path_factory.mktemp("served") / "results"
    for name, violation in (
        ("20261124T101500.000Z-local-current-7", False),
        ("20261124T101600.000Z-local-bug-7", True),
    ):
        write_report(write_run_folder(place / "runs" / name, violation=violation))
    (place.parent / "secret.txt").write_text("nobody's business")
    (place / "out").symlink_to(place.parent)
    return place


@pytest.fixture(scope="module")
def client(results: Path) -> Iterator[httpx.Client]:
    with serve_in_thread(create_results_app(results)) as client:
        yield client


def add_run(results: Path, name: str, **facts: object) -> None:
    folder = results / "many" / name
    folder.mkdir(parents=True)
    (folder / "run.json").write_bytes(msgspec.json.encode({"outcome": "pass", "cluster": "sim", "seed": 1, **facts}))


def test_failures_stand_first_and_lead_to_their_reports(client: httpx.Client) -> None:
    page = client.get("/").text
    assert page.index('class="outcome violation"') < page.index('class="outcome pass"')
    report = client.get("/files/runs/20261124T101600.000Z-local-bug-7/report.html")
    assert report.status_code == 200
    assert "Violation" in report.text


def test_filters_choose_runs_and_are_kept_in_the_address(client: httpx.Client) -> None:
    assert [run["outcome"] for run in client.get("/runs.json").json()] == ["violation", "pass"]
    assert [run["outcome"] for run in client.get("/runs.json?search=quorum+read").json()] == ["violation"]
    assert [run["outcome"] for run in client.get("/runs.json?outcome=pass").json()] == ["pass"]
    assert client.get("/runs.json?build=none-of-that-name").json() == []
    assert "No run matches these filters" in client.get("/?search=nothing-of-the-kind").text
    for page in ("0", "-3", "99", "x"):
        assert client.get("/", params={"page": page}).status_code == 200


@pytest.mark.parametrize(
    "address",
    [
        "/files/../secret.txt",
        "/files/%2e%2e/secret.txt",
        "/files/out/secret.txt",
        "/zip/%2e%2e/results",
        "/zip/out/results",
        "/compare/%2e%2e",
    ],
)
def test_no_address_leads_out_of_the_results(client: httpx.Client, address: str) -> None:
    answer = client.get(address)
    assert answer.status_code == 404
    assert "nobody's business" not in answer.text


def test_folders_of_a_run_have_pages_of_their_own(client: httpx.Client) -> None:
    page = client.get("/files/runs/20261124T101600.000Z-local-bug-7/nodes/")
    assert page.status_code == 200
    assert '<a href="./n1/">n1/</a>' in page.text
    assert client.get("/files/runs/no-such-run/").status_code == 404


def test_a_zip_that_fails_leaves_nothing_behind(
    client: httpx.Client, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def full(*_: object) -> None:
        raise OSError(28, "No space left on device")

    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    monkeypatch.setattr(zipfile.ZipFile, "write", full)
    assert client.get("/zip/runs/20261124T101600.000Z-local-bug-7").status_code == 507
    assert list(tmp_path.iterdir()) == []


def test_a_run_can_be_taken_along(client: httpx.Client, results: Path) -> None:
    name = "20261124T101600.000Z-local-bug-7"
    packed = zipfile.ZipFile(io.BytesIO(client.get(f"/zip/runs/{name}").content))
    assert packed.testzip() is None
    assert packed.read(f"{name}/history.jsonl") == (results / "runs" / name / "history.jsonl").read_bytes()


def test_what_is_under_way_comes_by_itself(client: httpx.Client) -> None:
    with client.stream("GET", "/live") as answer:
        line = next(answer.iter_lines())
    assert msgspec.json.decode(line.removeprefix("data: ")) == {"underway": [], "mark": "2-0"}


def test_a_page_of_somebody_else_cannot_ask_through_a_browser(results: Path) -> None:
    with serve_in_thread(create_results_app(results), "elsewhere.example") as client:
        assert client.get("/runs.json").status_code == 400


def test_others_need_the_token(results: Path) -> None:
    with serve_in_thread(create_results_app(results, "a-token"), "elsewhere.example") as client:
        assert client.get("/").status_code == 401
        assert client.get("/?token=another").status_code == 401
        assert client.get("/runs.json", headers={"Authorization": "Bearer a-token"}).status_code == 200
        entered = client.get("/?token=a-token&outcome=pass")
        assert entered.headers["location"] == "/?outcome=pass"  # the token stays in no address
        cookie = entered.headers["set-cookie"].partition(";")[0]
        assert client.get("/?outcome=pass", headers={"Cookie": cookie}).status_code == 200


def test_what_users_wrote_stays_text_and_what_is_damaged_hides_nothing(tmp_path: Path) -> None:
    add_run(tmp_path, "20261124T101500.000Z-a", build=HOSTILE, reasons=[HOSTILE], outcome="violation")
    add_run(tmp_path, "20261124T101600.000Z-b")
    (tmp_path / "many" / "20261124T101600.000Z-b" / "run.json").write_text("{")
    with serve_in_thread(create_results_app(tmp_path)) as client:
        page = client.get("/").text
    assert HOSTILE not in page
    assert "&lt;script&gt;alert(1)" in page


def test_many_runs_come_page_by_page_and_only_what_changed_is_read_again(tmp_path: Path) -> None:
    for number in range(RUNS_PER_PAGE + 20):
        add_run(tmp_path, f"20261124T{number:06}.000Z-x", seed=number)
    with serve_in_thread(create_results_app(tmp_path)) as client:
        assert client.get("/").text.count('class="outcome pass"') == RUNS_PER_PAGE
        assert client.get("/?page=2").text.count('class="outcome pass"') == 20
    shelf = LiveRunIndex(tmp_path)
    before = shelf.list_runs()
    assert all(now is then for now, then in zip(shelf.list_runs(), before, strict=True))


def test_a_run_under_way_is_told_and_one_that_was_killed_long_ago_is_not(tmp_path: Path) -> None:
    add_run(tmp_path, "20261124T101500.000Z-now", outcome=None, phase="started", build="current")
    folder = tmp_path / "many" / "20261124T101500.000Z-now"
    lines = [{"i": number, "t": number * 10**9, "type": "invoke"} for number in range(4)]
    (folder / "history.jsonl").write_bytes(
        b"".join(msgspec.json.encode(line) + b"\n" for line in lines) + b'{"i": 4, "t'
    )
    (told,) = LiveRunIndex(tmp_path).underway()
    assert told.says.endswith("events in 3 s") or told.says.endswith("events in 2 s")
    for path in (*folder.iterdir(), folder):
        os.utime(path, (time.time() - 3600,) * 2)
    assert LiveRunIndex(tmp_path).underway() == []


@pytest.mark.parametrize(
    "reason, kind",
    [
        ("safety: commit-on-quorum: n1 commits index 7: one copy too few", "commit-on-quorum/one-too-few"),
        ("safety: register is not linearizable: Read returned 5, but 5 was overwritten by write 6", "stale-read"),
    ],
)
def test_violations_are_grouped_by_what_they_have_in_common(tmp_path: Path, reason: str, kind: str) -> None:
    add_run(tmp_path, "20261124T101500.000Z-a", reasons=[reason], outcome="violation")
    (entry,) = LiveRunIndex(tmp_path).list_runs()
    assert entry.kind == kind


def test_a_report_that_comes_after_its_run_is_linked(tmp_path: Path) -> None:
    """The list is looked at once a second, also between the end of a run and its report."""
    add_run(tmp_path, "20261124T101500.000Z-a")
    shelf = LiveRunIndex(tmp_path)
    assert [entry.link for entry in shelf.list_runs()] == [""]
    (tmp_path / "many" / "20261124T101500.000Z-a" / "report.html").write_text("here")
    assert [entry.link for entry in shelf.list_runs()] == ["many/20261124T101500.000Z-a/report.html"]


def test_a_port_that_is_taken_is_said(tmp_path: Path, splitbrain: RunCli) -> None:
    with socket.create_server(("127.0.0.1", 0)) as other:
        port = str(other.getsockname()[1])
        for words in (("serve", "--out", str(tmp_path)), ("play",)):
            refused = splitbrain(*words, "--port", port)
            assert (refused.returncode, refused.stdout) == (2, "")
            assert "choose another --port" in refused.stderr


def test_others_may_not_listen_in_without_a_token(tmp_path: Path, splitbrain: RunCli) -> None:
    refused = splitbrain("serve", "--out", str(tmp_path), "--host", "192.0.2.1")
    assert refused.returncode == 2
    assert "give a --token" in refused.stderr


def test_a_campaign_under_way_says_how_much_is_done(tmp_path: Path) -> None:
    folder = tmp_path / "night-1"
    folder.mkdir()
    (folder / "runs.jsonl").write_text('{"at": 10.0}\n{"at": 30.0}\n')
    for facts, says, share in (
        ({"asked": 8, "ended": False}, "2 of 8 runs", 0.25),
        ({"asked": 0, "ended": False, "seconds": 60}, "2 runs", 0.5),
    ):
        (folder / "campaign.json").write_bytes(msgspec.json.encode(facts))
        shelf = LiveRunIndex(tmp_path)
        (told,) = shelf.underway()
        assert (told.name, told.says, told.share) == ("night-1", says, share)
        assert shelf.underway() == [told]
    with (folder / "runs.jsonl").open("a") as journal:
        journal.write('{"at": 45.0}\n{"at": 5')  # the last line is still being written
    assert [(told.says, told.share) for told in shelf.underway()] == [("3 runs", 0.75)]
    (folder / "campaign.json").write_text('{"version": 1, "plans": [], "done": []}')
    assert LiveRunIndex(tmp_path).underway() == []
