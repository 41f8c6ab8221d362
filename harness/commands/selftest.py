"""Makes `splitbrain selftest` fail with an explanation, because an installed package contains no tests.

In a git checkout, the script `./splitbrain` handles this command and runs the tests.
"""

from __future__ import annotations

from splitbrain.harness.util.errors import UsageError

HELP = "Run the tests of Splitbrain itself; needs a clone. The arguments are passed to pytest."
CONTEXT_SETTINGS = {"ignore_unknown_options": True, "allow_extra_args": True}


def run_project_tests() -> None:
    raise UsageError("the tests are not installed: run ./splitbrain selftest in a clone of the repository")
