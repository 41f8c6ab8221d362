"""The benchmark of finding power counts only the bug that it looks for, and continues where it was interrupted."""

import json
import os
import subprocess
import sys

import pytest

from benchmarks import finding_power, releases
from benchmarks.finding_cases import UNREACHABLE_BUGS, select_cases
from benchmarks.finding_search import Search, Violation
from benchmarks.releases import InstallError
from splitbrain.harness.diagnosis.findings import Finding

# Stands in for `splitbrain run --json`. Each search takes the next entry of script.json as its only run.
FAKE_SPLITBRAIN = """\
import json, pathlib, sys, tempfile
here = pathlib.Path(__file__).parent
options = dict(zip(sys.argv, sys.argv[1:]))
script = json.loads((here / "script.json").read_text())
step = {}
if options["--faults"] == "chaos":
    step = script.pop(0)
    (here / "script.json").write_text(json.dumps(script))
if "status" in step:
    print(step["message"], file=sys.stderr)
    sys.exit(step["status"])
run = pathlib.Path(tempfile.mkdtemp(dir=options["--out"]))
(run / "run.json").write_text(json.dumps({"system": {"version": "etcd Version: 3.4.7"}}))
(run / "nodes/n1").mkdir(parents=True)
(run / "nodes/n1/stderr.log").write_text(step.get("log", ""))
findings = [{"outcome": "violation", **step["finding"]}] if "finding" in step else []
print(json.dumps({"runs": [{"outcome": "violation" if findings else "pass", "run": str(run), "findings": findings}]}))
"""
STALE_READ = {"finding": {"check": "history", "rule": "stale-read", "evidence": "one fact\nanother fact"}}
SNAPSHOT_PANIC = {
    "finding": {"check": "exit", "node": "n1"},
    "log": "panic: 1a state.commit 142 is out of range [7, 9]",
}
PASS = {}


@pytest.fixture
def measure(tmp_path, monkeypatch, capsys):
    """Returns a function that runs the benchmark with scripted searches, and checks that it made exactly those."""
    program = tmp_path / "splitbrain"
    program.write_text(f"#!{sys.executable}\n{FAKE_SPLITBRAIN}")
    program.chmod(0o755)
    monkeypatch.setattr(finding_power, "ROOT", tmp_path)
    monkeypatch.setattr(finding_power, "describe_revision", lambda: "abc")
    monkeypatch.setattr(finding_power, "install", lambda *_: tmp_path)

    def measure(arguments, searches):
        (tmp_path / "script.json").write_text(json.dumps(searches))
        status = finding_power.main([*arguments.split(), "--out", str(tmp_path / "out")])
        assert json.loads((tmp_path / "script.json").read_text()) == []
        return status, capsys.readouterr().out, json.loads((tmp_path / "out/abc/measurement.json").read_text())

    return measure


def test_another_violation_is_listed_and_the_search_goes_on_until_the_known_bug_shows(measure):
    status, table, result = measure("etcd-10219", [STALE_READ, SNAPSHOT_PANIC])
    (search,) = result["searches"]
    assert (status, search["bug"]["label"]) == (0, "exit")
    assert [violation["label"] for violation in search["other_violations"]] == ["history/stale-read"]
    assert "| etcd-10219 | 600 s | 1 of 1 |" in table
    assert "- other violation in etcd-10219: one fact; another fact (" in table


def test_another_violation_does_not_count_as_the_known_bug(measure):
    other_panic = {**SNAPSHOT_PANIC, "log": "panic: something else"}
    _, _, result = measure("etcd-10219 --budget 1", [other_panic])
    assert result["totals"]["known"]["mean_found"] == 0


def test_a_measurement_continues_with_the_missing_tries_even_after_a_torn_journal(measure, tmp_path):
    measure("quorum-half --budget 1", [STALE_READ])
    with (tmp_path / "out/abc/tries.jsonl").open("a") as journal:
        journal.write('{"case": "quorum-')
    _, _, result = measure("quorum-half --budget 1 --tries 2", [PASS])
    assert [search["number"] for search in result["searches"]] == [1, 2]
    assert result["totals"]["planted"]["mean_found"] == 0.5
    _, _, result = measure("quorum-half --budget 2", [PASS])
    assert result["totals"]["planted"]["mean_found"] == 0


def test_a_bug_counts_as_found_early_only_within_the_first_minute():
    bug = Violation("exit", "", "")
    tries = [(20, bug), (200, bug), (30, None), (300, None)]
    searches = [Search("quorum-half", 1, 300, 100, seconds, bug=found) for seconds, found in tries]
    (total,) = finding_power.compute_totals(searches).values()
    assert (total.mean_found, total.mean_found_early) == (0.5, 0.25)


def test_reachable_cases_are_the_planted_ones_without_the_listed_bugs():
    planted, reachable = ({case.name for case in select_cases([name])} for name in ("planted", "reachable"))
    assert (planted - reachable, reachable - planted) == (UNREACHABLE_BUGS, set())


def test_a_violation_of_the_correct_build_fails_the_measurement(measure):
    status, table, _ = measure("correct", [STALE_READ])
    assert status == 1
    assert "1 of 1 tries of controls had a violation" in table


def test_a_refused_command_is_a_miss_and_a_broken_one_is_tried_again(measure):
    broken, refused = {"status": 70, "message": "internal error"}, {"status": 2, "message": "needs three nodes"}
    status, table, result = measure("etcd-10219", [broken])
    assert (status, result["searches"]) == (3, [])
    assert "skipped etcd-10219: exit status 70 without a result: internal error" in table
    status, table, result = measure("etcd-10219", [refused])
    assert (status, result["totals"]["known"]["bugs"], result["totals"]["known"]["mean_found"]) == (0, 1, 0)
    assert "refused: needs three nodes" in table


def test_a_store_that_is_missing_or_has_the_wrong_version_is_skipped_with_the_reason(measure, monkeypatch):
    status, table, result = measure("etcd-14370", [])
    assert (status, result["totals"]) == (3, {})
    assert "the adapter started 'etcd Version: 3.4.7' instead of etcd-3.4.16" in table
    monkeypatch.setattr(finding_power, "install", releases.install)
    monkeypatch.setattr(releases.shutil, "which", lambda _: None)
    _, table, _ = measure(f"etcd-14370 --cache {finding_power.ROOT / 'cache'}", [])
    assert "skipped etcd-14370: etcd-3.4.16: micromamba is not on PATH" in table


def test_a_node_that_stops_at_a_failed_sync_does_not_show_a_planted_bug(tmp_path):
    (case,) = select_cases(["fsync-retried"])
    assert not case.is_bug(Finding("violation", "exit", evidence="n1: stopping: the disk failed: EIO"), tmp_path)
    assert case.is_bug(Finding("violation", "exit", evidence="n1: the log is damaged"), tmp_path)


def test_a_failed_installation_is_not_taken_for_a_cached_one(tmp_path, monkeypatch):
    micromamba = tmp_path / "micromamba"
    # With -q, the real one does not say why a download has failed.
    micromamba.write_text('#!/bin/sh\n[ "$3" = -q ] && exit 1\nmkdir -p "$4/bin"\necho no network >&2\nexit 1\n')
    micromamba.chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}{os.pathsep}{os.environ['PATH']}")
    for _ in range(2):
        with pytest.raises(InstallError, match="no network"):
            releases.install(releases.Release("etcd", "3.4.7", releases.Origin.CONDA_FORGE), tmp_path / "cache")


def test_the_java_wrapper_puts_the_release_first_in_the_class_path():
    script = releases.JAVA_WRAPPER.format(jars="'/a b/new.jar'", java="printf '%s|'")
    printed = subprocess.check_output(
        ["sh", "-c", script, "java", "-Xmx1m", "-cp", "old.jar", "Main", "x y"], text=True
    )
    assert printed == "-Xmx1m|-cp|/a b/new.jar:old.jar|Main|x y|"


@pytest.mark.parametrize(
    "error, is_bug",
    [
        ("invalid character '£' looking for beginning of value", True),
        (r"invalid character '\x00' looking for beginning of value", False),
        ("unexpected end of JSON input", False),
    ],
)
def test_only_metadata_that_is_still_encrypted_shows_the_bug_of_nats(tmp_path, error, is_bug):
    (case,) = select_cases(["nats-4195"])
    (tmp_path / "nodes/n1").mkdir(parents=True)
    (tmp_path / "nodes/n1/stderr.log").write_text(f'[WRN] Error unmarshalling stream metafile "meta.inf": {error}')
    assert case.is_bug(Finding("violation", "liveness"), tmp_path) is is_bug


def test_a_key_that_was_being_overwritten_is_another_bug_of_nats(tmp_path):
    (case,) = select_cases(["nats-4195"])
    (tmp_path / "nodes/n1").mkdir(parents=True)
    (tmp_path / "nodes/n1/stderr.log").write_text("[WRN] Bad stream encryption key length of 0")
    assert not case.is_bug(Finding("violation", "liveness"), tmp_path)
