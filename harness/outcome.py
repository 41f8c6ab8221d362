"""Defines the outcomes of a run, and the checks that contribute to them.

The outcome of a run is decided by `analyze_run` in `harness/analysis/analyze.py`.
"""

from enum import StrEnum


class Outcome(StrEnum):
    """The result of one run or of a batch of runs.

    The values are listed from worst to best. If several apply, the worst one is the overall result.
    """

    VIOLATION = "violation"  # The run has proved that the store is wrong.
    INFRASTRUCTURE = "infrastructure"  # The host, the adapter or the harness failed.
    INCONCLUSIVE = "inconclusive"  # No violation was found, but the run tested too little to pass.
    PASS = "pass"  # noqa: S105 - not a password


class Check(StrEnum):
    """Identifies which check produced a finding about a run. The string values are saved in files."""

    HISTORY = "history"  # A workload's history breaks the consistency model of the store.
    INVARIANT = "invariant"  # A node broke an invariant of Raft.
    ASSERTION = "assertion"  # A node exited because one of its own assertions failed.
    EXIT = "exit"  # A node exited although no fault had killed it.
    LOG = "log"  # A node logged a panic, a sanitizer report or a similar error.
    PROPERTY = "property"  # A node broke a property that it asserts with the Antithesis SDK.
    REPLICAS = "replicas"  # The nodes' copies of the data stayed different after all faults had healed.
    LIVENESS = "liveness"  # The healed cluster did not elect a leader, commit, converge or serve reads in time.
    # A node does not serve requests, but the run cannot prove that this is a bug in the store.
    UNRESPONSIVE_NODE = "silent"
    PASS_CRITERION = "requirement"  # noqa: S105 - this names an unmet pass criterion, and is not a password
    UNDECIDED = "undecided"  # The checker ran out of budget or was interrupted.
    # Some of the events that a node reported may have been lost, so Raft's invariants were not fully checked for it.
    EVENTS = "events"
    INFRASTRUCTURE_ERROR = "trouble"  # The host, the adapter or the harness failed.
    HEAL = "heal"  # A fault could not be healed.
    INTERRUPTED = "interrupted"  # The user interrupted the run.
    STOPPED = "stopped"  # The run stopped at its first violation, as `--stop-at-violation` requests.
    ENDED = "ended"  # The run ended early, for a reason other than Ctrl-C or `--stop-at-violation`.
    # A note beside a violation: the run had a fault that can break even a correct store, such as an fsync that lies.
    CONTROL = "control"
    GUARANTEE_HELD = "kept"  # The run passed, and no check found a problem.
    # This finding is a plain message that comes from no check, such as the reason why a run could not start.
    MESSAGE_ONLY = "said"
