"""Rejects `splitbrain selftest` in an installed package, which has no tests. In a clone, `./splitbrain` runs them."""

from __future__ import annotations

from splitbrain.harness.util.errors import UsageError

HELP = "Run the tests of Splitbrain itself; needs a clone. The arguments are passed to pytest."
CONTEXT_SETTINGS = {"ignore_unknown_options": True, "allow_extra_args": True}


def run_cli_command() -> None:
    raise UsageError("the tests are not installed: run ./splitbrain selftest in a clone of the repository")
