"""Defines `Build`, a variant of the Raft node: a set of protocol and storage functions, with timeouts and sizes.

`CURRENT` is the correct build. A planted bug is another `Build` in which one function is replaced.
"""

from __future__ import annotations

from dataclasses import dataclass

from .answers import HONEST, Answers
from .machine import KEY_VALUE, Machine
from .messages import Limits
from .rules import RAFT, Rules
from .storage import DURABLE, Storage


@dataclass(frozen=True, slots=True)
class Build:
    """A variant of the node. `name` is the value that selects it with `--build`."""

    name: str
    rules: Rules
    machine: Machine
    storage: Storage
    answers: Answers
    limits: Limits


CURRENT = Build("current", RAFT, KEY_VALUE, DURABLE, HONEST, Limits())
