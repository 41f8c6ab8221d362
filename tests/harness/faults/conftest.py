"""Provides fake nodes and fake disks, on which the tests run the real implementations of faults."""

import itertools
from collections.abc import Iterator
from unittest.mock import Mock, create_autospec

import msgspec
import pytest

from splitbrain.harness.disk.disk_fault_interface import Disks, SyncCounts, TrapState
from splitbrain.harness.faults.crashes import syscall_crash
from tests.support.harness.fault_fixture import FaultFixture

CRASH_WAIT_CONSTANTS = (
    "DISK_FREEZE_SECONDS",
    "ANY_POINT_TIMEOUT_SECONDS",
    "BACKGROUND_MAINTENANCE_SECONDS",
    "FIRST_POINT_TIMEOUT_SECONDS",
    "QUIET_PERIOD_SECONDS",
    "ERROR_REACTION_SECONDS",
)


@pytest.fixture
def fake_nodes(monkeypatch: pytest.MonkeyPatch) -> Iterator[FaultFixture]:
    """Yields two running fake nodes on a fake network."""
    fixture = FaultFixture(monkeypatch)
    yield fixture
    fixture.close()


@pytest.fixture
def mock_disks(fake_nodes: FaultFixture, monkeypatch: pytest.MonkeyPatch) -> Mock:
    """Gives the fake nodes disks whose traps never fire and a steady flow of updates, and removes a crash's waits."""
    disks: Mock = create_autospec(Disks, instance=True)
    disks.trap_state.return_value = TrapState(None, ())
    disks.close_trap.return_value = None
    disks.sync_counts.return_value = SyncCounts()
    update_counts = itertools.count(step=1000)
    fake_nodes.context = msgspec.structs.replace(
        fake_nodes.context,
        optional_disks=disks,
        acknowledged_updates=lambda: next(update_counts),
        admin=Mock(maintenance_actions=["compact"]),
    )
    for name in CRASH_WAIT_CONSTANTS:
        monkeypatch.setattr(syscall_crash, name, 0)
    return disks
