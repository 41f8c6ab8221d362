"""The entry point of the command `splitbrain` and of `python -m splitbrain`."""

import sys
from typing import NoReturn

from splitbrain.checker.garbage_collection import pause_cycle_collector
from splitbrain.harness.util.operating_system import explain_why_splitbrain_cannot_start

EXIT_INFRASTRUCTURE = 4


def main() -> NoReturn:
    if explanation := explain_why_splitbrain_cannot_start():
        print(f"splitbrain: {explanation}", file=sys.stderr)
        sys.exit(EXIT_INFRASTRUCTURE)
    # This import comes late because it fails on Windows.
    with pause_cycle_collector():
        from splitbrain.harness import __main__ as command_line

    command_line.main()


if __name__ == "__main__":
    main()
