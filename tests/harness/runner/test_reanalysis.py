"""Tests that a run's folder has all that its analysis needs."""

import gzip
import json

import msgspec
import pytest
import typer

from splitbrain.harness import run_dir, run_pruning
from splitbrain.harness.analysis.analyze import analyze_run
from splitbrain.harness.analysis.review import node_exits
from splitbrain.harness.analysis.review.excuses import Judgment, Ruling
from splitbrain.harness.campaigns.recovery import _find_violation_in_partial_history
from splitbrain.harness.commands.declarations.report import ReportArgs
from splitbrain.harness.commands.report import regenerate_run_report
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.diagnosis.signatures import compute_violation_signatures
from splitbrain.harness.record.run_log import RunLog
from splitbrain.harness.reports.stored_run import read_stored_run
from splitbrain.harness.runner.reanalysis import reanalyze_run
from splitbrain.harness.runner.run import run_plan
from splitbrain.harness.runner.run_log_file import RUN_LOG_FILE, read_run_log, write_run_log
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.progress import SilentProgress
from splitbrain.harness.util.secrets import masking
from tests.support.harness import corpus
from tests.support.harness.scripted_run import NIL, ScriptedRun


def read_files(folder):
    return {path: path.read_bytes() for path in folder.rglob("*") if path.is_file()}


def test_moved_run_gives_the_findings_that_it_gave_live(tmp_path):
    plan = Plan(
        cluster="sim",
        build="bug:cas-before-log",
        workloads=("cas",),
        faults=("kill",),
        seconds=10,
        seed=1,
        out=str(tmp_path),
    )
    live = run_plan(plan, SilentProgress(), report=False)
    result = reanalyze_run((tmp_path / "latest").resolve().rename(tmp_path / "moved"))
    assert (live.outcome, result.current.findings, result.list_differences()) == ("violation", live.findings, [])


def test_changed_rule_shows_as_a_difference_and_the_stored_verdict_stays(tmp_path, monkeypatch, capsys):
    folder = corpus.unpack("valkey-disk", tmp_path)
    files = read_files(folder)
    monkeypatch.setattr(node_exits, "judge_crash", lambda *_: Judgment(Ruling.VIOLATION))
    with pytest.raises(typer.Exit) as end:
        regenerate_run_report(ReportArgs(str(folder), json=True, reanalyze=True))
    result = json.loads(capsys.readouterr().out)
    assert (end.value.exit_code, result["outcome"], result["stored_outcome"]) == (1, "violation", "pass")
    assert {"-outcome: pass", "+outcome: violation"} <= set(result["differences"])
    assert read_files(folder) == files


@pytest.mark.parametrize("damage", [None, "emptied", "removed"])
def test_lost_node_logs_are_named_and_keep_their_violations(tmp_path, damage):
    folder = corpus.unpack("zookeeper-disk", tmp_path)
    for path in folder.glob("nodes/*/std*.log") if damage else ():
        path.unlink()
        if damage == "emptied":
            path.touch()
    result = reanalyze_run(folder)
    assert [finding.check for finding in result.current.findings if finding.is_violation] == ["log", "log"]
    assert any("emptied or removed" in gap for gap in result.gaps) == bool(damage)


@pytest.mark.parametrize(
    "file, content, message",
    [
        (RUN_LOG_FILE, None, "release 1.1"),
        (RUN_LOG_FILE, b"\x1f\x8b", "cannot be read"),
        (RUN_LOG_FILE, gzip.compress(b'{"version": 99, "log": {}}', mtime=0), "update Splitbrain"),
        ("history.jsonl", None, "deleted"),
        ("history.jsonl", b"{\n", "damaged"),
    ],
)
def test_incomplete_folder_is_refused(tmp_path, file, content, message):
    folder = corpus.unpack("valkey-disk", tmp_path)
    (folder / file).unlink()
    if content:
        (folder / file).write_bytes(content)
    with pytest.raises(UsageError, match=message):
        reanalyze_run(folder)


@pytest.mark.parametrize("secret", ["made!up7secret", "hunter"])
def test_stored_log_has_no_secret(tmp_path, monkeypatch, secret):
    monkeypatch.setattr(masking, "list_known_secrets", lambda: frozenset({secret}))
    run = ScriptedRun(tmp_path)
    run.exit_node("n1", 1, f"FATAL cannot log in with password=\x1b[1m{secret}\x1b[0m\n", crashed=True)
    live = compute_violation_signatures(run.analyze_findings())
    write_run_log(tmp_path, run.log)
    assert secret.encode() not in gzip.decompress((tmp_path / RUN_LOG_FILE).read_bytes())
    assert compute_violation_signatures(analyze_run(read_run_log(tmp_path)).findings) == live


def test_shortened_log_keeps_its_errors(tmp_path, monkeypatch):
    monkeypatch.setattr(run_pruning, "MAX_NODE_FILES_BYTES", 100_000)
    monkeypatch.setattr(run_pruning, "MAX_LOG_BYTES", 9_000)
    folder = run_dir.RunFolder(tmp_path, "runs", "x")
    run = ScriptedRun(folder.path / "nodes")
    for seconds, text in enumerate(["serving\n" * 20_000, NIL, "serving\n" * 20_000]):
        run.write_output("n3", seconds, text)
    (live,) = run.analyze_findings()
    write_run_log(folder.path, run.log)
    assert run_pruning.prune_node_files(folder.path, lambda: 0, run.analysis.error_ranges)
    assert analyze_run(read_run_log(folder.path)).findings[0] == live


def test_crash_counts_even_if_the_run_was_killed_before_its_log_was_stored(tmp_path):
    folder = corpus.unpack("dqlite-removal", tmp_path)
    (folder / "schedule.json").write_bytes(msgspec.json.encode(read_run_log(folder).schedule))
    (folder / RUN_LOG_FILE).unlink()
    result = _find_violation_in_partial_history(folder, read_stored_run(folder), SilentProgress())
    assert compute_violation_signatures(result.findings) == ("exit/signal 11",)


def test_every_key_in_the_log_survives_json():
    """A tuple would be written as a key, but could not be read."""
    types, keys = [msgspec.inspect.type_info(RunLog)], set()
    while types:
        each = types.pop()
        if isinstance(each, msgspec.inspect.DictType):
            keys.add(type(each.key_type).__name__)
        if isinstance(each, msgspec.inspect.Type | msgspec.inspect.Field):
            types += msgspec.structs.astuple(each)
        elif isinstance(each, tuple):
            types += each
    assert {"StrType"} <= keys <= {"StrType", "IntType", "EnumType"}
