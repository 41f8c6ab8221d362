"""Analyzes the recorded runs of real stores, so that a changed outcome, signature or story shows as a diff."""

import difflib

import pytest

from splitbrain.harness.reports.run_report import render_report, write_counterexample
from tests.support.harness import corpus

pytestmark = pytest.mark.integration


@pytest.mark.parametrize("name", corpus.list_names())
def test_recorded_run_keeps_its_verdict(tmp_path, name):
    folder = corpus.unpack(name, tmp_path)
    expected, actual = (corpus.CORPUS / f"{name}.txt").read_text(), corpus.outline(folder)
    if diff := list(difflib.unified_diff(expected.splitlines(), actual.splitlines(), "expected", "now", lineterm="")):
        advice = f"if the logs in {folder} bear this out, run `python -m tests.support.harness.corpus update`"
        pytest.fail("\n".join([*diff, advice]), pytrace=False)


def test_corpus_is_small_and_has_no_paths_of_a_machine(tmp_path):
    assert 0 < sum(path.stat().st_size for path in corpus.CORPUS.iterdir()) < 5_000_000
    files = [path for name in corpus.list_names() for path in corpus.unpack(name, tmp_path).rglob("*.*")]
    assert [path for path in files if corpus.MACHINE_FOLDER.search(corpus.read_plain(path))] == []


def test_report_of_a_silent_crash_can_be_filed(tmp_path):
    folder = corpus.unpack("dqlite-removal-stack", tmp_path)
    text = (write_counterexample(folder) / "explain.md").read_text()
    assert all(part in text for part in ("crashed with SIGSEGV", "was asked to remove", "\n    uv_run (libuv"))
    assert "\nuv_run (libuv" in render_report(folder)
