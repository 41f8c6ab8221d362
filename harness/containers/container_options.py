"""Defines `ContainerOptions`, which holds the settings of a container besides its image, program and network."""

from __future__ import annotations

from typing import Any

import msgspec


class ContainerOptions(msgspec.Struct, frozen=True):
    container: dict[str, Any]
    """Arguments for `create_container` of Docker's SDK, such as the user."""
    host: dict[str, Any]
    """Arguments for `create_host_config` of Docker's SDK, such as mounts and capabilities."""
    aliases: tuple[str, ...] = ()
    """The names under which Docker's DNS server knows the container while it runs."""
    stop_signal: int = 0
    """If set, the node stops as a container does: its program gets this signal, and the node ends with that program."""
