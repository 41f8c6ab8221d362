"""Raises the limit on open file descriptors of this process.

Most systems start a process with a low soft limit, often 1,024, which is not enough for hundreds of clients.
"""

import contextlib
import resource


def raise_open_file_limit() -> None:
    """Raises the soft limit on open files to the hard limit, if the system allows that."""
    _, hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    # Some systems report an infinite hard limit, but refuse an infinite soft limit.
    with contextlib.suppress(ValueError, OSError):
        resource.setrlimit(resource.RLIMIT_NOFILE, (hard_limit, hard_limit))
