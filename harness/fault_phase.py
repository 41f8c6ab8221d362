"""Defines the phases that a fault goes through during a run."""

from enum import StrEnum


class FaultPhase(StrEnum):
    """A step in the lifecycle of a fault, in the order in which the steps occur. `faults.jsonl` stores the values."""

    # Some faults wait for an event, such as an election. TRIGGERED means that the event occurred in time.
    # NOT_REACHED means that the fault never started, because the awaited event or system call did not occur.
    # END_NOT_REACHED means that the event which should end the fault has not occurred in time.
    TRIGGERED = "triggered"
    NOT_REACHED = "not-reached"
    END_NOT_REACHED = "end-not-reached"

    REQUESTED = "requested"
    INSTALLED = "installed"
    UNSUPPORTED = "refused"
    FAILED = "failed"

    # A fault that consists of several actions reports each action as a STEP.
    STEP = "step"

    TOOK_EFFECT = "bitten"
    NO_EFFECT = "not-bitten"

    HEALED = "healed"
    HEAL_FAILED = "heal-failed"

    HEAL_CONFIRMED = "heal-shown"
    HEAL_UNCONFIRMED = "heal-not-shown"
