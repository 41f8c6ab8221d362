"""Tests which faults shrinking tries first in a store with roles."""

from msgspec.structs import replace

from splitbrain.harness.cluster import Fault
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.driver.scenario import Scenario
from splitbrain.harness.failures.suspect_faults import (
    rank_suspect_episodes,
)
from splitbrain.harness.reports.run_loader import read_run
from splitbrain.harness.simenv.environment_parameters import Conditions
from splitbrain.harness.util.units import SECOND
from tests.support.harness.role_samples import WEB_SERVICE, write_run_with_roles

KILL = Fault("kill-0", "kill", "kill", ("db",), {"order": ("db",), "card": "db:one"}, 3 * SECOND, 4 * SECOND)
PAUSE = Fault("pause-1", "pause", "pause", ("app2",), {"order": ("app2",), "card": "one"}, 5 * SECOND, 7 * SECOND)
PLAN = Plan(system="mine.py", nodes=5, roles=WEB_SERVICE, role_counts=("app=2",), faults=("kill:db", "pause"))
SCENARIO = Scenario(PLAN, Conditions(), (KILL, PAUSE))


def test_backend_that_went_down_after_the_lost_write_is_the_first_suspect(tmp_path):
    operations = [(1.0, 1.01, "write", 1, 1, "app1"), (6.0, 6.01, "read", None, None, "app1")]
    faults = [("kill", "kill", {"nodes": ["db"]}, 3, 4), ("pause", "pause", {"nodes": ["app2"]}, 5, 7)]
    run = read_run(write_run_with_roles(tmp_path, WEB_SERVICE, operations, faults=faults))
    assert [fault.id for (fault,) in rank_suspect_episodes(SCENARIO, run)] == ["kill-0", "pause-1"]


def test_earlier_fault_with_a_step_like_the_suspect_of_a_stale_read_ranks_second(tmp_path):
    operations = [
        (5.5, 5.51, "write", 1, 1, "app1"),
        (7.0, 7.01, "read", None, None, "app2"),
        (8.0, 8.01, "read", None, 1, "app2"),
    ]
    faults = [
        ("kill", "kill", {"nodes": ["db"]}, 3, 4),
        ("pause", "pause", {"nodes": ["app2"]}, 5, 7),
        ("pause", "pause", {"nodes": ["app1"]}, 1, 2),
    ]
    run = read_run(write_run_with_roles(tmp_path, WEB_SERVICE, operations, faults=faults))
    scenario = replace(SCENARIO, faults=(KILL, PAUSE, replace(PAUSE, id="pause-2")))
    assert [fault.id for (fault,) in rank_suspect_episodes(scenario, run)] == ["pause-1", "pause-2", "kill-0"]
