"""How far a store's timers may be off. The workload and the recorder must agree with the checker on this."""

ROUNDING_SECONDS = 1.0  # A store may count in whole seconds.
MAX_DRIFT = 0.02
GRACE_SECONDS = 10.0  # for a store that removes expired keys in batches
CLOCK_FAULT_FIELD = "since_clock_fault"
"""The field of a completion with the seconds since the last clock fault ended, or 0 during one."""
