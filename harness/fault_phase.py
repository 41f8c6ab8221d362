"""Defines the phases that a fault goes through during a run."""

from enum import StrEnum


class FaultPhase(StrEnum):
    """A step in the lifecycle of a fault, in the order in which the steps occur. `faults.jsonl` stores the values."""

    # TRIGGERED means that the event which starts a fault has occurred in time, and NOT_REACHED that it has not.
    # NOT_REACHED is also used if a fault never gets a chance, as when a node never makes the awaited system call.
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
