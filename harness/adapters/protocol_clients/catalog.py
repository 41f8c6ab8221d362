"""Lists the protocol clients without importing them, since each needs its library."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field


@dataclass(frozen=True)
class ProtocolEntry:
    class_name: str
    module: str
    """Relative to this package."""
    libraries: tuple[str, ...]
    """The requirements that are installed for an adapter that imports the class."""
    ports: tuple[int, ...]
    """The ports at which servers usually speak the protocol. The first is the class's default."""
    credentials: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    """For each attribute, glob patterns of the variables in a Compose file that may hold its value, the best first."""


PROTOCOLS: dict[str, ProtocolEntry] = {}
"""By the value of `new system --protocol`."""
