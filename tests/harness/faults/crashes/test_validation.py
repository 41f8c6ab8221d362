"""Tests that invalid parameters of a crash fault are rejected with a message that names them."""

import msgspec
import pytest

from splitbrain.harness.cluster import ClusterError, Fault
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.failures.schedule_file import load_fault_schedule_into_plan
from splitbrain.harness.faults.crashes.validation import validate_crash_parameters
from splitbrain.harness.util.errors import UsageError

SYNC_POINT = "sync log"


POWER_CUT_CRASH = {"phase": "restart", "method": "power cut before", "point": SYNC_POINT}


def make_crash_fault(parameters, kind="kill"):
    return Fault("crash-1", "crash", kind, ("one",), {"order": ("n1", "n2"), **parameters}, 0, 1)


@pytest.mark.parametrize(
    "kind, parameters, name",
    [
        ("kill", {"phase": "sleep"}, "phase"),
        ("kill", {"phase": ["restart"], "again": [POWER_CUT_CRASH]}, "phase"),
        ("power", {"phase": "first-start"}, "phase"),
        ("kill", {"method": "error in"}, "method"),
        ("kill", {"point": ["x"]}, "point"),
        ("kill", {"point": "log"}, "point"),
        ("kill", {"crashes": "3"}, "crashes"),
        ("kill", {"late": "yes"}, "late"),
        ("kill", {"action": 1}, "action"),
        ("power", {**POWER_CUT_CRASH, "again": POWER_CUT_CRASH}, "again"),
        ("power", {"again": [POWER_CUT_CRASH]}, "again"),
        ("power", {**POWER_CUT_CRASH, "phase": "quorum", "again": [POWER_CUT_CRASH]}, "again"),
        ("stall", {**POWER_CUT_CRASH, "method": "stall before", "again": [POWER_CUT_CRASH]}, "again"),
        ("power", {**POWER_CUT_CRASH, "again": [SYNC_POINT]}, "again[0]"),
        ("power", {**POWER_CUT_CRASH, "again": [{**POWER_CUT_CRASH, "method": "kill before"}]}, "again[0].method"),
        (
            "power",
            {**POWER_CUT_CRASH, "again": [POWER_CUT_CRASH, {**POWER_CUT_CRASH, "phase": "leader"}]},
            "again[1].phase",
        ),
    ],
)
def test_invalid_parameter_is_named_in_the_error(kind, parameters, name):
    with pytest.raises(ClusterError) as error:
        validate_crash_parameters(make_crash_fault(parameters, kind))
    assert str(error.value).startswith(f"the parameter {name} of crash-1 must be ")


def test_invalid_crash_in_schedule_file_is_rejected_before_the_run(tmp_path):
    path = tmp_path / "schedule.json"
    path.write_bytes(msgspec.json.encode([make_crash_fault({"crashes": "3"})]))
    with pytest.raises(UsageError, match=r"faults\[0\].parameters.crashes is '3'"):
        load_fault_schedule_into_plan(Plan(), str(path))
