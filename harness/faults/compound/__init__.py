"""Compound faults: short scripts, called moves, that combine simple faults and react to what the cluster does.

A move is a coroutine that uses a `Script` (`script.py`). It runs unchanged on real nodes (`real.py`) and in the
simulator (`simulated.py`). `catalog.py` lists the moves and defines the fault family.
"""
