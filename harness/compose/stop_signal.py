"""Finds the signal with which Docker would stop a service."""

from __future__ import annotations

import signal
from typing import NamedTuple

from splitbrain.harness.compose.project_containers import Deployment
from splitbrain.harness.util.errors import UsageError

# Docker numbers the real-time signals as glibc does, whatever C library the host or the image has.
SIGRTMIN = 34
SIGRTMAX = 64
SIGNAL_NUMBERS = {
    **{name: int(number) for name, number in signal.Signals.__members__.items()},
    **{f"SIGRTMIN+{offset}": SIGRTMIN + offset for offset in range(1, 16)},
    **{f"SIGRTMAX-{offset}": SIGRTMAX - offset for offset in range(1, 15)},
}


class StopSignal(NamedTuple):
    name: str
    number: int


def find_stop_signal(deployment: Deployment, service: str) -> StopSignal:
    """Returns the service's `stop_signal`, or else its image's STOPSIGNAL. Raises `UsageError` if it is unknown."""
    given = deployment.project.services[service].stop_signal or deployment.images[service].defaults.stop_signal
    for name, number in SIGNAL_NUMBERS.items():
        if given.upper() in {name, name.removeprefix("SIG"), str(number)}:
            return StopSignal(name, number)
    raise UsageError(f"{service} has the unknown stop signal {given!r}: set `stop_signal` to a name such as SIGINT")
