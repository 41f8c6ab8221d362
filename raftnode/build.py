"""Defines `Build`, which bundles the protocol functions, storage functions and settings that a Raft node runs with.

`CURRENT` is the correct build. Each deliberately buggy build replaces one of the functions with a faulty version.
"""

from __future__ import annotations

from dataclasses import dataclass

from .answers import HONEST, Answers
from .machine import KEY_VALUE, Machine
from .messages import Limits
from .safety_rules import RAFT, Rules
from .storage import DURABLE, Storage


@dataclass(frozen=True, slots=True)
class Build:
    """A variant of the Raft node, either correct or deliberately buggy. `--build NAME` selects it."""

    name: str
    rules: Rules
    machine: Machine
    storage: Storage
    answers: Answers
    limits: Limits


CURRENT = Build("current", RAFT, KEY_VALUE, DURABLE, HONEST, Limits())
