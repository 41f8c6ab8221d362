"""Makes servers that are installed in an sbin directory visible to adapters and nodes."""

from __future__ import annotations

import os

SBIN_DIRECTORIES = ("/usr/local/sbin", "/usr/sbin", "/sbin")


def add_sbin_to_path() -> None:
    """Appends the sbin directories to this process's PATH, unless they are already in it.

    Debian installs servers such as nats-server and mariadbd in /usr/sbin, which is not in an ordinary user's PATH.
    Nodes, client processes and every search for a program inherit this PATH, so they all find the same program. The
    directories come last, so that a program in the user's own PATH wins.
    """
    directories = (os.environ.get("PATH") or os.defpath).split(os.pathsep)
    directories += [directory for directory in SBIN_DIRECTORIES if directory not in directories]
    os.environ["PATH"] = os.pathsep.join(directories)
