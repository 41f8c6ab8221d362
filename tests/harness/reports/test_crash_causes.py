"""Verdicts name the crash point, and the timeline shows when the nodes of a script really were down."""

import json

import pytest

from splitbrain.harness.faults.describe_crash import describe_crashes
from splitbrain.harness.reports.run_loader import read_run
from splitbrain.harness.reports.timeline import lanes
from splitbrain.harness.reports.violation_causes import explain_violation_causes
from tests.support.harness.black_box_run import SECOND, write_black_box_run

LOST = [
    (1.0, 1.01, "write", 1, 1, "n1"),
    (2.0, 2.01, "write", 2, 2, "n1"),
    (9.0, 9.01, "read", None, 1, "n2"),
    (9.1, 9.11, "read", None, 1, "n3"),
]
SNAPSHOT = {"phase": "catch-up", "method": "kill before", "point": "create snap/*.snap"}
LOG = {"phase": "leader", "method": "power cut after", "point": "sync log"}


def crash(node, parameters, start, end):
    return "crash", "kill", {"nodes": [node], "parameters": parameters}, start, end


@pytest.mark.parametrize(
    "parameters, clause",
    [
        (SNAPSHOT, "n2 was killed before creating `snap/*.snap` while it was catching up"),
        (
            {**LOG, "again": [{"phase": "restart", "method": "power cut before", "point": "sync ."}]},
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
def test_a_crash_is_described_in_the_users_terms(parameters, clause):
    assert describe_crashes("n2", parameters) == clause


def test_lost_data_names_the_first_crash_after_the_acknowledgement(tmp_path):
    faults = [crash("n1", LOG, 1.2, 1.8), crash("n2", SNAPSHOT, 4.01, 5.0), crash("n3", LOG, 6.0, 7.0)]
    assert explain_violation_causes(read_run(write_black_box_run(tmp_path, LOST, faults=faults))) == [
        "2.00 s after n1 had acknowledged write 2, n2 was killed before creating `snap/*.snap` while it was catching up."
    ]


def test_without_such_a_crash_the_last_one_of_the_answering_node_is_named(tmp_path):
    faults = [crash("n2", SNAPSHOT, 1.01, 1.2), crash("n3", LOG, 1.3, 1.5)]
    first, *_ = explain_violation_causes(read_run(write_black_box_run(tmp_path, LOST, faults=faults)))
    assert first == "8.00 s before its answer, n2 was killed before creating `snap/*.snap` while it was catching up."


def test_a_store_that_never_serves_again_names_the_crash_after_its_last_update(tmp_path):
    folder = write_black_box_run(
        tmp_path, LOST[:2], faults=[crash("n1", LOG, 1.2, 1.8), crash("n2", SNAPSHOT, 4.0, 5.0)]
    )
    facts = json.loads((folder / "run.json").read_text())
    findings = [{"outcome": "violation", "check": "liveness", "rule": "reads"}]
    (folder / "run.json").write_text(json.dumps({**facts, "findings": findings}))
    assert explain_violation_causes(read_run(folder)) == [
        "No update succeeded after n2 was killed before creating `snap/*.snap` while it was catching up."
    ]


def test_the_timeline_has_an_outage_for_each_step_of_a_script(tmp_path):
    folder = write_black_box_run(tmp_path, LOST, faults=[crash("n2", SNAPSHOT, 2.0, 8.0)])
    steps = [(2, "killed", "n2"), (3, "killed", "n1"), (4, "started", "n1"), (5, "started", "n2")]
    steps += [(6, "paused", "n3"), (7, "resumed", "n3")]
    with (folder / "faults.jsonl").open("a") as file:
        for seconds, action, node in steps:
            evidence = {"action": action, "nodes": [node]}
            print(
                json.dumps({"fault": "crash-0", "phase": "step", "t": seconds * SECOND, "evidence": evidence}),
                file=file,
            )
    outages = lanes(read_run(folder))["outages"]
    assert sorted((span["node"], span["family"], span["start"] / 1e6, span["end"] / 1e6) for span in outages) == [
        ("n1", "kill", 3, 4),
        ("n2", "kill", 2, 5),
        ("n3", "pause", 6, 7),
    ]
