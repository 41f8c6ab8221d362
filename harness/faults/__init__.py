"""Defines the fault types, generates fault schedules, and decides when each fault starts and ends.

Each fault type has one module, which says how the fault is injected into real and simulated nodes, and which evidence
shows that it took effect. `catalog.py` lists all types, and `fault_type.py` explains how to define one.
"""
