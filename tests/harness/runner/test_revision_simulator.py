"""Tests running the node of another git revision in the current simulator."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from splitbrain.harness.adapters.builtin.project import PROJECT_ROOT
from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.failures.replay import replay_with_varied_timing
from splitbrain.harness.failures.replay_scenario_loader import load_run_or_scenario_to_replay
from splitbrain.harness.runner import revision_simulator
from splitbrain.harness.runner.run import run_plan
from splitbrain.harness.util.progress import SilentProgress

COMMITTER_EMAIL = "https://example.invalid"


def commit_node(*changes: tuple[str, str]) -> str:
    """Commits the current node outside any branch. Each change is a file name and a text to append to that file."""

    def run_git(*arguments: str, stdin: bytes = b"") -> str:
        identity = {
            f"GIT_{role}_{field}": value
            for role in ("AUTHOR", "COMMITTER")
            for field, value in (("NAME", "Test"), ("EMAIL", COMMITTER_EMAIL))
        }
        process = subprocess.run(
            ["git", "-C", str(PROJECT_ROOT), *arguments],
            input=stdin,
            capture_output=True,
            check=True,
            env={**identity, "PATH": "/usr/bin:/bin:/usr/local/bin"},
        )
        return process.stdout.decode().strip()

    texts = {path.name: path.read_text(encoding="utf-8") for path in sorted((PROJECT_ROOT / "raftnode").glob("*.py"))}
    for name, text in changes:
        texts[name] += text
    blobs = "".join(
        f"100644 blob {run_git('hash-object', '-w', '--stdin', stdin=text.encode())}\t{name}\n"
        for name, text in texts.items()
    )
    node = run_git("mktree", stdin=blobs.encode())
    return run_git("commit-tree", run_git("mktree", stdin=f"040000 tree {node}\traftnode\n".encode()), "-m", "A node")


@pytest.mark.thorough
def test_identical_node_from_another_revision_gives_the_same_trace(tmp_path: Path) -> None:
    plan = Plan(cluster="sim", faults=("chaos",), seed=3, out=str(tmp_path))
    local = run_plan(plan, SilentProgress())
    from_revision = run_plan(
        Plan(cluster="sim", faults=("chaos",), seed=3, out=str(tmp_path), build=f"git:{commit_node()}"),
        SilentProgress(),
    )
    assert from_revision.trace_hash == local.trace_hash is not None
    assert (Path(from_revision.run) / "report.html").is_file()


@pytest.mark.thorough
def test_replay_distinguishes_buggy_correct_and_incompatible_revisions(tmp_path: Path) -> None:
    failed_run = run_plan(
        Plan(cluster="sim", faults=("chaos",), build="bug:vote-twice", seed=5_000_003, out=str(tmp_path)),
        SilentProgress(),
    )
    assert failed_run.outcome == "violation"
    original = load_run_or_scenario_to_replay(tmp_path, failed_run.run)
    vote_for_everybody = (
        "\nfrom dataclasses import replace\nCURRENT = replace(CURRENT, rules=replace(RAFT, may_vote=lambda *_: True))\n"
    )
    bad = commit_node(("build.py", vote_for_everybody))
    replays = [
        replay_with_varied_timing(original, 1, 12, tmp_path, build, SilentProgress())
        for build in ("bug:vote-twice", f"git:{bad}", f"git:{commit_node()}")
    ]
    assert replays[0].same == replays[1].same > 0
    assert replays[2].same == 0
    broken = f"git:{commit_node(('core.py', 'import nothing_of_this_name'))}"
    with pytest.raises(ClusterError, match=r"does not start: .*nothing_of_this_name"):
        revision_simulator.require_compatible_revision(broken)
