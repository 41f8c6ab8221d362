"""Makes `splitbrain selftest` fail with an explanation, because an installed package contains no tests.

In a git checkout, the script `./splitbrain` handles this command and runs the tests.
"""

from __future__ import annotations

from splitbrain.harness.commands.declarations.selftest import SelftestArgs
from splitbrain.harness.util.errors import UsageError


def run_project_tests(_args: SelftestArgs) -> None:
    raise UsageError("the tests are not installed: run ./splitbrain selftest in a clone of the repository")
