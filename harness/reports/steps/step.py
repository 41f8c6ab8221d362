"""Re-exports `harness/faults/step.py`."""

from splitbrain.harness.faults.step import Effect, FaultStep, format_clause

__all__ = ["Effect", "FaultStep", "format_clause"]
