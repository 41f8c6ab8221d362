"""The rules that the loop needs while a run is going on. It imports nothing else of the analysis.

They decide only how a run continues. Its verdict comes later, from the recorded facts alone.
"""

from splitbrain.harness.analysis.late_recoveries import has_recovered_late
from splitbrain.harness.analysis.majority_outages import find_open_obligation
from splitbrain.harness.analysis.pass_criteria import (
    PassCriterion,
    check_enough_ops_succeeded_before_faults,
    find_criteria_needing_longer_run,
    has_missing_aimed_fault,
)
from splitbrain.harness.analysis.review.failed_starts import list_failed_starts, should_abandon
from splitbrain.harness.analysis.review.node_exits import NodeExits
from splitbrain.harness.analysis.review.slowdowns import measure_wait_ns
from splitbrain.harness.analysis.service import MIN_JOINT_ANSWERS, Service
from splitbrain.harness.analysis.slumps import Slump, SlumpDetector

__all__ = [
    "MIN_JOINT_ANSWERS",
    "NodeExits",
    "PassCriterion",
    "Service",
    "Slump",
    "SlumpDetector",
    "check_enough_ops_succeeded_before_faults",
    "find_criteria_needing_longer_run",
    "find_open_obligation",
    "has_missing_aimed_fault",
    "has_recovered_late",
    "list_failed_starts",
    "measure_wait_ns",
    "should_abandon",
]
