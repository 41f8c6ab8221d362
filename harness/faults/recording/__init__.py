"""Records what faults do, and reads it back as steps (`harness/faults/step.py`)."""
