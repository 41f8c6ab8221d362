"""Defines compound faults: short scripts that combine simple faults and react to what the cluster does.

A compound fault is a coroutine that takes a `Script` (`scenario_scripting_api.py`). The same coroutine runs on real
nodes (`real.py`) and in the simulator (`simulated.py`). `catalog.py` lists all compound faults, and
defines their fault type.
"""
