"""Checks that every scenario produces the output in its file.

`pytest --rewrite` writes the current output to the files. Review the diff before you commit it.
"""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.raftnode.buggy_builds import buggy_build
from tests.support.raftnode.scenario_runner import COMMANDS, ScenarioError, run_scenario

FOLDER = Path(__file__).parent / "scenarios"
FILES = sorted(FOLDER.rglob("*.txt"))


@pytest.mark.parametrize("path", FILES, ids=lambda path: path.stem)
def test_scenario(path: Path, *, rewrite: bool) -> None:
    text = path.read_text(encoding="utf-8")
    result = run_scenario(text)
    if rewrite:
        path.write_text(result, encoding="utf-8")
    else:
        assert result == text


# A scenario demonstrates a rule only if a node that breaks the rule produces different output.
SCENARIOS_AND_BUGS = [
    ("split_vote", "vote-twice"),
    ("split_vote", "quorum-half"),
    ("commit_needs_a_majority", "quorum-half"),
    ("votes_are_counted_once", "quorum-half"),
    ("minority_down", "quorum-half"),
    ("stale_log_gets_no_vote", "vote-for-stale-log"),
    ("stale_log_gets_no_vote", "vote-compares-length-only"),
    ("votes_are_withheld", "votes-while-a-leader-is-heard"),
    ("pre_vote_does_not_disturb", "votes-while-a-leader-is-heard"),
    ("vote_survives_restart", "term-not-persisted"),
    ("candidate_meets_leader", "obeys-older-term"),
    ("older_term_is_refused", "obeys-older-term"),
    ("higher_term_deposes", "ignores-higher-term"),
    ("figure_7", "vote-for-stale-log"),
    ("figure_7_f_term_by_term", "ignores-the-hint"),
    ("figure_7_f_term_by_term", "no-prev-check"),
    ("figure_8", "commits-older-term"),
    ("figure_8_e", "vote-for-stale-log"),
    ("lost_and_doubled_entries", "no-prev-check"),
    ("lost_and_doubled_entries", "truncates-on-reorder"),
    ("commit_only_what_was_checked", "commit-past-match"),
    ("commit_only_what_was_checked", "ack-past-check"),
    ("disk_before_network", "leader-counts-unsynced-self"),
    ("overwritten_waiter", "applies-on-append"),
    ("overwritten_waiter", "reply-by-index"),
    ("read_needs_a_majority", "read-without-quorum"),
    ("read_waits_for_a_new_round", "read-round-reused"),
    ("read_after_election", "read-before-noop"),
    ("follower_read_waits", "follower-read-no-wait"),
    ("cas_in_log_order", "cas-before-log"),
    ("retry_through_leader_change", "no-dedup"),
    ("timeout_is_unknown", "timeout-says-no"),
    ("slow_disk_resigns", "heartbeats-with-dead-disk"),
]


@pytest.mark.parametrize("scenario,bug", SCENARIOS_AND_BUGS)
def test_bug_changes_the_output_of_the_scenario(scenario: str, bug: str) -> None:
    text = (FOLDER / f"{scenario}.txt").read_text(encoding="utf-8")
    assert run_scenario(text, buggy_build(bug)) != text


@pytest.mark.parametrize(
    "line,message",
    [
        ("> delivre n1", "there is no such command; known are cluster, preset, "),
        (">  ", "there is no such command"),
        ("> tick", "the arguments are: node"),
        ("> tick n1 n2", "the arguments are: node"),
        ("> tick n4", "there is no node 'n4'; there are n1, n2, n3"),
        ("> isolate n1 n9", "there is no node 'n9'"),
        ("> run soon", "'soon' is no whole number"),
        ("> put n1 x {", "'{' is not JSON"),
        ("> put n1 x 1 s2:one", "'one' is no whole number"),
        ("> cluster 3 heartbeet=1", "limits are NAME=VALUE: Object contains unknown field `heartbeet`"),
        ("> cluster 3 window", "limits are NAME=VALUE"),
        ("> preset n1 1,x 1", "'x' is no whole number"),
        ("> deliver n1 n2", "nothing is under way there"),
        ("> sync n1", "n1 has nothing to sync"),
        ("> restart n1", "n1 is up"),
        ("> expire n1 7", "nobody waits for #7"),
    ],
)
def test_invalid_command_fails_with_its_line_number(line: str, message: str) -> None:
    """A scenario that continued after a misspelled command would test something else than intended."""
    with pytest.raises(ScenarioError) as caught:
        run_scenario(f"# A mistake.\n> cluster 3\n{line}\n")
    assert str(caught.value).startswith(f"line 3, {line!r}: {message}")


def test_commands_for_a_crashed_node_fail() -> None:
    for command in ("tick n1", "put n1 x 1", "get n1 x", "connection-lost n1 n2", "crash n1"):
        with pytest.raises(ScenarioError, match="n1 is down"):
            run_scenario(f"> cluster 3\n> crash n1\n> {command}\n")


def test_every_command_is_used_by_some_scenario() -> None:
    used = set()
    for path in FILES:
        lines = path.read_text(encoding="utf-8").splitlines()
        used |= {line.split()[1] for line in lines if line.startswith(">")}
    assert used == set(COMMANDS)
