"""Tests the error handling of the controller that diverts packets to the impairment daemon."""

from __future__ import annotations

import pytest

from splitbrain.harness.net.netns.packet_faults import ImpairmentController
from splitbrain.harness.util.errors import HostError

PAIR = ("10.0.0.1", "10.0.0.2")


def test_removing_an_impairment_that_could_not_be_added_raises_only_host_error(monkeypatch: pytest.MonkeyPatch) -> None:
    """A fault removes its impairment even after an error, because the call may have worked and only timed out."""
    controller = ImpairmentController("table", "bridge", has_host_addresses=False)

    def fail_to_start_daemon(*_: object) -> None:
        raise HostError("the daemon cannot start")

    monkeypatch.setattr(ImpairmentController, "_start_daemon", fail_to_start_daemon)
    with pytest.raises(HostError, match="the daemon cannot start"):
        controller.add_impairment([PAIR], {"loss": 1.0})
    with pytest.raises(HostError, match="the process that delays packets died"):
        controller.remove_impairment([PAIR], {"loss": 1.0})
