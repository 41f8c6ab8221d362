"""Declares the help text of `splitbrain selftest`."""

from typing import NamedTuple

HELP = "Run the tests of Splitbrain itself; needs a clone. The arguments are passed to pytest."
CONTEXT_SETTINGS = {"ignore_unknown_options": True, "allow_extra_args": True}


class SelftestArgs(NamedTuple):
    """Its options are those of pytest."""
