"""Tests the options and the terminal output of `splitbrain compare`."""

from __future__ import annotations

from pathlib import Path

import pytest

from splitbrain.harness.campaigns.compare.comparison_result import Comparison, PairedRuns
from splitbrain.harness.campaigns.compare.paired_runs import ComparisonSpec
from splitbrain.harness.campaigns.compare.verdict import decide_build_comparison_verdict
from splitbrain.harness.commands import compare as compare_command
from splitbrain.harness.util.progress import ProgressReporter
from tests.support.harness.cli import RunCli
from tests.support.harness.comparison_samples import compare_measured_runs, make_runs_with_slowdown
from tests.support.harness.scripted_comparison import compare_scripted


@pytest.mark.parametrize(
    "options, stop_early, rate",
    [
        ("", True, 0),
        ("--seeds 40", False, 0),
        ("--seeds 40 --see 2%", True, 0),
        ("--seeds 40 --until-clear", True, 0),
        ("--faults chaos", True, 600),
    ],
)
def test_explicit_seeds_all_run_and_chaos_uses_the_default_rate(
    splitbrain: RunCli, monkeypatch: pytest.MonkeyPatch, options: str, *, stop_early: bool, rate: float
) -> None:
    """A user who requests forty seeds is looking for a rare violation. Chaos has no turns to derive a rate from."""
    specs: list[ComparisonSpec] = []

    def record_spec(spec: ComparisonSpec, _progress: ProgressReporter) -> Comparison:
        specs.append(spec)
        return compare_measured_runs([], [])

    monkeypatch.setattr(compare_command, "compare_builds", record_spec)
    splitbrain("compare", "current", "current", *options.split())
    assert (specs[0].stop_early, specs[0].plan.rate) == (stop_early, rate)


@pytest.mark.parametrize("value", ["", "0%", "p99=5%", "little"])
def test_target_difference_must_be_a_positive_percentage(splitbrain: RunCli, value: str) -> None:
    result = splitbrain("compare", "current", "current", "--see", value)
    assert result.returncode == 2
    assert "--see must be a difference like 5%" in result.stderr


def test_known_failures_come_from_a_file_that_must_exist(
    splitbrain: RunCli, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    def compare(spec: ComparisonSpec, _progress: ProgressReporter) -> Comparison:
        return compare_scripted(lambda plan: ["lost-update"] if plan.build == "new" else [], spec)

    monkeypatch.setattr(compare_command, "compare_builds", compare)
    file = tmp_path / "known.toml"
    command = ("compare", "old", "new", "--seeds", "1", "--known", str(file))
    assert splitbrain(*command).returncode == 2
    for text, status in (("[[", 2), ("", 1), ('[[failure]]\nsignature = "lost-update"', 0)):
        file.write_text(text)
        assert splitbrain(*command).returncode == status


def test_long_build_names_are_not_truncated_on_a_narrow_terminal(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """The names of two builds often differ only at their ends."""
    monkeypatch.setenv("COLUMNS", "60")
    pairs = PairedRuns("current", "bug:read-without-quorum-and-more", [])
    compare_command._print_comparison(decide_build_comparison_verdict(pairs, Path("/nowhere"), {}))
    table = capsys.readouterr().out.partition("violation")[0]
    assert "and-more" in table
    assert "…" not in table


def test_verdict_starts_with_a_short_line_followed_by_one_fact_per_line(capsys: pytest.CaptureFixture[str]) -> None:
    compare_command._print_comparison(compare_measured_runs(*make_runs_with_slowdown(1.2)))
    assert (
        "\npass  Slower: p50 is between 17 % and 23 % slower\n"
        "    neither current nor bug:no-dedup had a violation\n"
        "    latency p50 is 1.2 times that of current [1.17, 1.23]\n"
    ) in capsys.readouterr().out
