"""Defines the phases that a fault goes through during a run."""

from enum import StrEnum


class FaultPhase(StrEnum):
    """A step in the lifecycle of a fault, in the order in which the steps occur. `faults.jsonl` stores the values."""

    # The main loop reports whether the trigger that starts or ends a fault occurred in time. A fault that finds no
    # opportunity to act, such as a crash point that the node never passes, is also NOT_REACHED.
    TRIGGERED = "triggered"
    NOT_REACHED = "not-reached"
    END_NOT_REACHED = "end-not-reached"

    REQUESTED = "requested"
    INSTALLED = "installed"
    UNSUPPORTED = "refused"
    FAILED = "failed"

    # A compound fault reports each of its actions as a step.
    STEP = "step"

    TOOK_EFFECT = "bitten"
    NO_EFFECT = "not-bitten"

    HEALED = "healed"
    HEAL_FAILED = "heal-failed"

    HEAL_CONFIRMED = "heal-shown"
    HEAL_UNCONFIRMED = "heal-not-shown"
