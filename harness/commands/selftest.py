"""`splitbrain selftest` outside of `./splitbrain`, which runs the tests itself: an installation has none."""

from __future__ import annotations

from splitbrain.harness.util.errors import UsageError

HELP = "Run the tests of Splitbrain itself; needs a clone. Arguments go to pytest."
SETTINGS = {"ignore_unknown_options": True, "allow_extra_args": True}  # of typer


def command() -> None:
    raise UsageError("the tests are not installed: run ./splitbrain selftest in a clone of the repository")
