"""Defines the phases that a fault goes through during a run."""

from enum import StrEnum


class FaultPhase(StrEnum):
    """A stage that a fault can reach, such as installed or healed. `faults.jsonl` stores these values.

    The members are listed in the order in which a fault reaches them.
    """

    # Some faults start or end upon an event, such as an election, instead of at a fixed time.
    # TRIGGERED: the awaited event has occurred in time.
    # NOT_REACHED: the event or system call that should start the fault did not occur, so the fault never started.
    # END_NOT_REACHED: the event that should end the fault did not occur in time.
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
