"""For tests: see docs/pytest.md."""

from splitbrain.harness.adapters.api import NotDone
from splitbrain.harness.testing import Recorder, Unknown, assert_linearizable

__all__ = ["NotDone", "Recorder", "Unknown", "assert_linearizable"]
