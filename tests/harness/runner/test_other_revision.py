"""Nodes of other revisions in today's simulator."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from splitbrain.harness.adapters.builtin.builds import PROJECT_ROOT
from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.failures.replay import load_replay_source, replay_with_salts
from splitbrain.harness.runner import other_revision
from splitbrain.harness.runner.run import run_plan
from splitbrain.harness.util.progress import SilentProgress

MADE = "https://example.invalid"


def revision(*changes: tuple[str, str]) -> str:
    """A commit of this tree's node as it is now, in no branch; `changes`: what to write into which file of it."""

    def git(*words: str, given: bytes = b"") -> str:
        names = {
            f"GIT_{who}_{what}": value
            for who in ("AUTHOR", "COMMITTER")
            for what, value in (("NAME", "Test"), ("EMAIL", MADE))
        }
        done = subprocess.run(
            ["git", "-C", str(PROJECT_ROOT), *words],
            input=given,
            capture_output=True,
            check=True,
            env={**names, "PATH": "/usr/bin:/bin:/usr/local/bin"},
        )
        return done.stdout.decode().strip()

    texts = {path.name: path.read_text(encoding="utf-8") for path in sorted((PROJECT_ROOT / "raftnode").glob("*.py"))}
    for name, text in changes:
        texts[name] += text
    blobs = "".join(
        f"100644 blob {git('hash-object', '-w', '--stdin', given=text.encode())}\t{name}\n"
        for name, text in texts.items()
    )
    node = git("mktree", given=blobs.encode())
    return git("commit-tree", git("mktree", given=f"040000 tree {node}\traftnode\n".encode()), "-m", "A node")


@pytest.mark.thorough
def test_the_same_node_from_another_revision_goes_the_same_way(tmp_path: Path) -> None:
    plan = Plan(cluster="sim", faults=("chaos",), seed=3, out=str(tmp_path))
    here = run_plan(plan, SilentProgress())
    there = run_plan(
        Plan(cluster="sim", faults=("chaos",), seed=3, out=str(tmp_path), build=f"git:{revision()}"), SilentProgress()
    )
    assert there.trace_hash == here.trace_hash is not None
    assert (Path(there.run) / "report.html").is_file()


@pytest.mark.thorough
def test_a_wrong_revision_is_told_from_a_right_one_and_from_one_that_does_not_fit(tmp_path: Path) -> None:
    wrong = run_plan(
        Plan(cluster="sim", faults=("chaos",), build="bug:vote-twice", seed=5_000_003, out=str(tmp_path)),
        SilentProgress(),
    )
    assert wrong.outcome == "violation"
    original = load_replay_source(tmp_path, wrong.run)
    bad = revision(
        (
            "build.py",
            "\nfrom dataclasses import replace\nCURRENT = replace(CURRENT, rules=replace(RAFT, may_vote=lambda *_: True))\n",
        )
    )
    found = [
        replay_with_salts(original, 1, 12, tmp_path, build, SilentProgress())
        for build in ("bug:vote-twice", f"git:{bad}", f"git:{revision()}")
    ]
    assert found[0].same == found[1].same > 0
    assert found[2].same == 0
    broken = f"git:{revision(('core.py', 'import nothing_of_this_name'))}"
    with pytest.raises(ClusterError, match="does not answer --formats"):
        other_revision.require_compatible_revision(broken)
