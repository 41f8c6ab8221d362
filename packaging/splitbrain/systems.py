"""What the adapter of a store imports: see docs/systems.md."""

from splitbrain.harness.adapters.api import (
    Answer,
    Differs,
    Doubt,
    Members,
    Node,
    NotDone,
    Position,
    RolledBack,
    System,
    Unreachable,
    ask,
)

__all__ = [
    "Answer",
    "Differs",
    "Doubt",
    "Members",
    "Node",
    "NotDone",
    "Position",
    "RolledBack",
    "System",
    "Unreachable",
    "ask",
]
