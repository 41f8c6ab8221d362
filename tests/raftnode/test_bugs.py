"""Checks that each planted bug is triggered, and causes a specific violation that the correct node does not.

Each bug has a scenario of under a second that takes its buggy branch and changes the output. A bug that is never
triggered, or that its own node masks, would prove nothing about the harness.
"""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from splitbrain.raftnode.bugs import BUGS
from splitbrain.raftnode.build import CURRENT
from splitbrain.raftnode.messages import Entry, Put, Txn
from tests.support.raftnode.buggy_builds import record_deviations, replaced_functions
from tests.support.raftnode.scenario_runner import run_scenario

BUG_SCENARIOS = Path(__file__).parent / "scenarios" / "bugs"
SCENARIO_BY_BUG = {
    "read-without-quorum": "read_needs_a_majority",
    "follower-read-no-wait": "follower_read_waits",
    "quorum-half": "commit_needs_a_majority",
    "term-not-persisted": "vote_survives_restart",
    "ignores-higher-term": "higher_term_deposes",
    "obeys-older-term": "older_term_is_refused",
    "no-prev-check": "lost_and_doubled_entries",
    "applies-on-append": "overwritten_waiter",
    "no-dedup": "retry_through_leader_change",
    "reply-by-index": "overwritten_waiter",
    "timeout-says-no": "timeout_is_unknown",
    "cas-before-log": "cas_in_log_order",
}


def find_replies(text: str) -> list[str]:
    """Returns the replies to clients in a scenario's output."""
    return [line.strip() for line in text.splitlines() if " answers #" in line]


@pytest.mark.parametrize("name", SCENARIO_BY_BUG)
def test_bug_is_triggered_and_changes_a_reply(name: str) -> None:
    text = (Path(__file__).parent / "scenarios" / f"{SCENARIO_BY_BUG[name]}.txt").read_text(encoding="utf-8")
    correct = find_replies(run_scenario(text))
    build, deviations = record_deviations(BUGS[name].build)
    buggy = find_replies(run_scenario(text, build))
    assert deviations, "the buggy function never deviated from the correct one"
    changed = [reply for reply in buggy if reply not in correct]
    assert changed, "all replies are the same as with the correct node"


def test_bugs_and_bug_scenarios_correspond_one_to_one() -> None:
    assert sorted(path.stem for path in BUG_SCENARIOS.iterdir()) == sorted(BUGS)


@pytest.mark.parametrize("name", BUGS)
def test_only_the_buggy_node_shows_the_violation_in_the_scenario_heading(name: str) -> None:
    """`test_scenarios.py` checks that the file's text is the output of the correct node."""
    text = (BUG_SCENARIOS / f"{name}.txt").read_text(encoding="utf-8")
    heading = re.match(r"# With the bug: (.+)\n", text)
    assert heading is not None
    steps = text[heading.end() :]
    buggy = run_scenario(steps, BUGS[name].build)
    assert has_line(buggy, heading.group(1)), buggy
    assert not has_line(steps, heading.group(1))


def has_line(text: str, prefix: str) -> bool:
    """Checks whether any output line, such as a violation or a reply, starts with `prefix`."""
    return any(line.strip().startswith(prefix) for line in text.splitlines())


@pytest.mark.parametrize("name", BUGS)
def test_bug_is_described_and_replaces_exactly_one_function(name: str) -> None:
    build = BUGS[name].build
    assert BUGS[name].breaks
    assert BUGS[name].caught_by
    assert len(replaced_functions(build)) == 1
    assert build.name == f"bug:{name}"


def test_correct_build_replaces_no_function() -> None:
    build, deviations = record_deviations(CURRENT)
    assert build == CURRENT
    assert deviations == []


def test_a_split_transaction_still_has_one_result_for_each_operation() -> None:
    """Otherwise a real node crashes while it builds the response, and a run finds that crash instead of the bug."""
    txn = Txn((), (Put("a", 1), Put("b", 2)), otherwise=(Put("c", 3),))
    *_, last = BUGS["txn-in-two-entries"].build.rules.log_entries_for_command(Entry(1, txn))
    assert isinstance(last.command, Txn)
    assert (len(last.command.then), len(last.command.otherwise)) == (2, 1)
