"""What links suffer is undone as often as it was done, and once more does no harm."""

from __future__ import annotations

import pytest

from splitbrain.harness.net.netns.impairment import Detour
from splitbrain.harness.util.errors import HostError

PAIR = ("10.0.0.1", "10.0.0.2")


def test_what_was_refused_can_be_mended(monkeypatch: pytest.MonkeyPatch) -> None:
    """Whoever hears a refusal makes sure, since only the answer may have been late: that ended the fault with a mistake of ours."""
    detour = Detour("table", "bridge", own=False)

    def refuse(*_: object) -> None:
        raise HostError("no detour today")

    monkeypatch.setattr(Detour, "_start", refuse)
    with pytest.raises(HostError, match="no detour today"):
        detour.spoil([PAIR], {"loss": 1.0})
    with pytest.raises(HostError, match="the process that delays packets died"):
        detour.mend([PAIR], {"loss": 1.0})
