"""Tests the names, messages and times in junit.xml, and that it shows no pass if the results cannot be written."""

import errno
import re
from pathlib import Path
from xml.etree import ElementTree as ET

import pytest
from boltons import fileutils
from msgspec.structs import replace

from splitbrain.harness.campaigns.config import Campaign, Matrix
from splitbrain.harness.campaigns.executors.local_process_pool import make_timed_out_job_result
from splitbrain.harness.campaigns.known_failures import write_known_failures
from splitbrain.harness.campaigns.output.junit import render_junit
from splitbrain.harness.campaigns.scheduler import make_job_for_test_matrix_cell
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.reports.text.findings import format_finding_as_line
from splitbrain.harness.run_dir import ResultsWriteError
from tests.support.harness.aliases import make_old_mark
from tests.support.harness.fake_campaign import (
    STALE_FOLLOWER_READ,
    FakeRunner,
    expand_to_cells,
    run_fake_campaign,
)

ONE_RUN = Campaign("x", (Matrix(seeds="1"),))


def parse_junit(report):
    return ET.fromstring(render_junit(report))  # noqa: S314 - The test has written it.


def list_names(report):
    return [case.get("name") for case in parse_junit(report).iter("testcase")]


@pytest.mark.parametrize("seeds", ["1", "fresh 1"])
@pytest.mark.parametrize("is_marked", [True, False])
def test_only_a_known_failure_is_called_known(tmp_path, seeds, is_marked):
    write_known_failures(tmp_path / "known.toml", [make_old_mark("stale-read")] * is_marked)
    runner = FakeRunner(lambda _: [Finding(Outcome.VIOLATION, Check.CONTROL), STALE_FOLLOWER_READ])
    report = run_fake_campaign(tmp_path, runner, Campaign("x", (Matrix(seeds=seeds),)))
    (result,) = parse_junit(report).findall(".//testcase/*")
    assert result.get("message").startswith("known failure: ") == is_marked
    assert result.get("message").endswith(("stale-read/follower", format_finding_as_line(STALE_FOLLOWER_READ)))


def test_tolerated_run_is_not_called_a_known_failure(tmp_path):
    write_known_failures(tmp_path / "known.toml", [make_old_mark("stale-read")])
    idle = Finding(Outcome.INCONCLUSIVE, Check.PASS_CRITERION, subject="elections", evidence="none")
    runner = FakeRunner(lambda _: {1: idle, 2: STALE_FOLLOWER_READ}.get(len(runner.runs)))
    report = run_fake_campaign(tmp_path, runner, Campaign("x", (Matrix(seeds="fresh 4"),), tolerate=1))
    assert parse_junit(report).find(".//skipped").get("message") == "known failure: 1 run: stale-read/follower"


def test_regressions_with_equal_settings_can_be_told_apart(tmp_path):
    (tmp_path / "kept.toml").write_text('name = "kept"\n' + "".join(f"[[matrix]]\nseeds = [{n}]\n" for n in (1, 2, 3)))
    report = run_fake_campaign(tmp_path, FakeRunner(), replace(ONE_RUN, regressions="kept.toml", runs=1))
    cases = [
        case for case in parse_junit(report).iter("testcase") if re.search("not run.* regression", case.get("name"))
    ]
    first, second = cases
    assert second.get("name") == f"{first.get('name')} (2)"
    assert "from seed 2" in first[0].get("message")
    assert "from seed 3" in second[0].get("message")


@pytest.mark.parametrize(
    "system, fields, name",
    [
        ("raft", {"faults": ("kill",)}, "register+append kill seed 1"),
        ("raft", {"faults": ("chaos",)}, "chaos seed 1"),
        ("raft", {"faults": ("chaos",), "workloads": ("register,append",)}, "register+append chaos seed 1"),
        ("etcd", {"faults": ("kill",)}, "kill seed 1"),
        ("etcd", {"faults": ("kill",), "workloads": ("register",)}, "register kill seed 1"),
    ],
)
def test_name_has_no_workloads_if_the_adapter_or_chaos_chooses_them(tmp_path, system, fields, name):
    report = run_fake_campaign(tmp_path, FakeRunner(), Campaign("x", (Matrix(seeds="1", **fields),)))
    if system == "etcd":
        cells = tuple(replace(cell, plan=replace(cell.plan, system=system)) for cell in report.metadata.cells)
        report = replace(report, metadata=replace(report.metadata, cells=cells))
    assert list_names(report) == [name]


def test_suite_takes_as_long_as_the_campaign_and_not_as_its_parallel_runs_together(tmp_path):
    report = replace(run_fake_campaign(tmp_path, FakeRunner()), started_at=None)
    report.results.elapsed_seconds = 20
    assert [element.get("time") for element in parse_junit(report).iter()] == ["20.000"] * 2 + ["15.500"] * 4


def test_run_that_was_killed_has_taken_its_time_limit():
    job = make_job_for_test_matrix_cell(0, expand_to_cells(ONE_RUN)[0], 0, "results", "x")
    assert make_timed_out_job_result(job, 600).record.wall_seconds == 600


@pytest.fixture
def fill_disk(monkeypatch):
    def fill(at_file, *, stays_full):
        """Fails the first write of `at_file` that follows junit.xml."""
        atomic_save, names = fileutils.atomic_save, []

        def write_unless_full(path, **options):
            names.append(Path(path).name)
            later = names[names.index("junit.xml") :] if "junit.xml" in names else []
            if at_file in later and (stays_full or at_file not in later[:-1]):
                raise OSError(errno.ENOSPC, "No space left on device")
            return atomic_save(path, **options)

        monkeypatch.setattr(fileutils, "atomic_save", write_unless_full)

    return fill


@pytest.mark.parametrize("at_file", ["index.html", "nights.html", "campaign.json"])
@pytest.mark.parametrize("stays_full", [True, False])
def test_no_file_shows_a_pass_if_the_command_fails_on_a_full_disk(tmp_path, fill_disk, at_file, stays_full):
    fill_disk(at_file, stays_full=stays_full)
    with pytest.raises(ResultsWriteError, match="No space left"):
        run_fake_campaign(tmp_path, FakeRunner(), ONE_RUN)
    (folder,) = tmp_path.glob("x-*")
    assert not (folder / "findings.json").exists()
    assert not any("Nothing failed" in page.read_text() for page in tmp_path.glob("nights.html"))
    for name in ("junit.xml", "summary.md", "index.html"):
        assert not (folder / name).exists() if stays_full else "has not ended" in (folder / name).read_text()


@pytest.mark.parametrize("at_file", ["index.html", "campaign.json"])
def test_violation_outlives_a_full_disk(tmp_path, fill_disk, at_file):
    fill_disk(at_file, stays_full=True)
    report = run_fake_campaign(tmp_path, FakeRunner(lambda _: STALE_FOLLOWER_READ), ONE_RUN)
    assert (report.outcome, report.ended) == (Outcome.VIOLATION, False)
    assert "<failure" in (report.folder / "junit.xml").read_text()
