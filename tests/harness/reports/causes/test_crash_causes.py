"""Tests that explanations name the relevant crash point, and that scripted crashes appear as outages."""

import pytest

from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.crashes.records import describe_crashes
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.reports.causes.story import tell_story
from splitbrain.harness.reports.run_loader import read_run
from splitbrain.harness.reports.timeline import build_timeline_data
from splitbrain.harness.util.units import SECOND
from tests.support.harness.black_box_run import write_black_box_run
from tests.support.harness.run_file_edits import append_jsonl, update_json_file

LOST_WRITE = [
    (1.0, 1.01, "write", 1, 1, "n1"),
    (2.0, 2.01, "write", 2, 2, "n1"),
    (9.0, 9.01, "read", None, 1, "n2"),
    (9.1, 9.11, "read", None, 1, "n3"),
]
KILL_BEFORE_SNAPSHOT = {"phase": "catch-up", "method": "kill before", "point": "create snap/*.snap"}
POWER_CUT_AFTER_SYNC = {"phase": "leader", "method": "power cut after", "point": "sync log"}
N2_KILLED_BEFORE_SNAPSHOT = "n2 was killed before creating `snap/*.snap` once it had restarted to catch up"


def make_crash_fault(node, parameters, start, end):
    return "crash", "kill", {"nodes": [node], "parameters": parameters}, start, end


@pytest.mark.parametrize(
    "parameters, description",
    [
        (KILL_BEFORE_SNAPSHOT, N2_KILLED_BEFORE_SNAPSHOT),
        (
            {**POWER_CUT_AFTER_SYNC, "again": [{"phase": "restart", "method": "power cut before", "point": "sync ."}]},
            (
                "n2 lost power after syncing `log` while it was the leader,"
                " and again before syncing its data folder while it was restarting"
            ),
        ),
        (
            {"phase": "maintenance", "method": "error in", "point": "rename db", "action": "defragment"},
            "n2 got an I/O error when renaming a file to `db` during maintenance (`defragment`)",
        ),
        ({"phase": "restart"}, None),
    ],
)
def test_crash_description_names_the_call_the_file_and_the_node_phase(parameters, description):
    assert describe_crashes("n2", parameters) == description


def test_liveness_failure_names_the_crash_after_the_last_successful_update(tmp_path):
    faults = [
        make_crash_fault("n1", POWER_CUT_AFTER_SYNC, 1.2, 1.8),
        make_crash_fault("n2", KILL_BEFORE_SNAPSHOT, 4.0, 5.0),
    ]
    folder = write_black_box_run(tmp_path, LOST_WRITE[:2], faults=faults)
    finding = {"outcome": Outcome.VIOLATION, "check": Check.LIVENESS, "rule": "reads"}
    update_json_file(folder / "run.json", findings=[finding])
    assert tell_story(read_run(folder)).lines == [
        f"At 4.000 s, {N2_KILLED_BEFORE_SNAPSHOT}.",
        "2.010 s: n1 acknowledged the last update.",
    ]


def test_timeline_has_an_outage_for_each_pair_of_scripted_steps(tmp_path):
    folder = write_black_box_run(tmp_path, LOST_WRITE, faults=[make_crash_fault("n2", KILL_BEFORE_SNAPSHOT, 2.0, 8.0)])
    steps = [(2, "killed", "n2"), (3, "killed", "n1"), (4, "started", "n1"), (5, "started", "n2")]
    steps += [(6, "paused", "n3"), (7, "resumed", "n3")]
    for seconds, action, node in steps:
        evidence = {"action": action, "nodes": [node]}
        line = {"fault": "crash-0", "phase": FaultPhase.STEP, "t": seconds * SECOND, "evidence": evidence}
        append_jsonl(folder / "faults.jsonl", [line])
    outages = build_timeline_data(read_run(folder)).outages
    assert sorted((outage.node, outage.family, outage.start / 1e6, outage.end / 1e6) for outage in outages) == [
        ("n1", "kill", 3, 4),
        ("n2", "kill", 2, 5),
        ("n3", "pause", 6, 7),
    ]
