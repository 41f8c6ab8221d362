"""Becomes another user, gives that the node's data, and then becomes the node's program: `python setuid.py <user> <program> <arguments>`.

It may run in any container that has a Python, so only the standard library is imported.
"""

import contextlib
import ctypes
import os
import pwd
import signal
import sys

PR_SET_PDEATHSIG = 1


def main(user: str, *command: str) -> None:
    """The current folder is that of the node's data."""
    try:
        who = pwd.getpwuid(int(user)) if user.isdecimal() else pwd.getpwnam(user)
    except KeyError:
        sys.exit(f"there is no user {user} here: see `run_as` of the adapter")
    for folder, _, files in os.walk("."):
        for path in (folder, *(os.path.join(folder, file) for file in files)):  # noqa: PTH118 - each start would wait for the import
            os.chown(path, who.pw_uid, who.pw_gid, follow_symlinks=False)
    for stream in (1, 2):  # some programs open these once more
        with contextlib.suppress(OSError):
            os.fchown(stream, who.pw_uid, who.pw_gid)
    if os.environ.get("HOME") == "/root":
        os.environ["HOME"] = who.pw_dir
    os.environ.update(USER=who.pw_name, LOGNAME=who.pw_name)
    os.get_exec_path()  # loads what `execvp` needs: the user may not read the library of this Python
    os.initgroups(who.pw_name, who.pw_gid)
    os.setresgid(who.pw_gid, who.pw_gid, who.pw_gid)
    os.setresuid(who.pw_uid, who.pw_uid, who.pw_uid)
    ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGKILL)  # the kernel forgets it with the user
    try:
        os.execvp(command[0], command)  # noqa: S606 - no shell is wanted
    except OSError as error:
        sys.exit(f"{user} cannot start {command[0]}: {error.strerror}")


if __name__ == "__main__":
    main(*sys.argv[1:])
