"""Defines compound faults: short scripts that combine simple faults and react to what the cluster does.

A compound fault is a coroutine that takes a `Script` (`scenario_scripting_api.py`). The same coroutine runs on real
nodes (`run_on_real_nodes.py`) and in the simulator (`run_in_simulator.py`). `catalog.py` lists all compound faults, and
defines their fault type.
"""
