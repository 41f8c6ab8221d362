"""Defines the outcomes of a run, and the checks that contribute to them."""

from enum import StrEnum


class Outcome(StrEnum):
    """The result of a run or a campaign. The members are ordered from worst to best, and the worst one counts."""

    VIOLATION = "violation"
    INFRASTRUCTURE = "infrastructure"
    INCONCLUSIVE = "inconclusive"
    PASS = "pass"  # noqa: S105 - not a password


class Check(StrEnum):
    """The check that produced a finding. Stored runs and lists of known failures contain these values."""

    HISTORY = "history"
    INVARIANT = "invariant"
    ASSERTION = "assertion"
    EXIT = "exit"
    LOG = "log"
    REPLICAS = "replicas"
    LIVENESS = "liveness"
    UNRESPONSIVE_NODE = "silent"
    PASS_CRITERION = "requirement"  # noqa: S105 - not a password
    UNDECIDED = "undecided"
    EVENTS = "events"
    INFRASTRUCTURE_ERROR = "trouble"
    HEAL = "heal"
    INTERRUPTED = "interrupted"
    STOPPED = "stopped"
    ENDED = "ended"
    CONTROL = "control"
    GUARANTEE_HELD = "kept"
