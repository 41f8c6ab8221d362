"""Gives a node's data folder to another user, and executes the node's program as that user.

    python setuid.py USER PROGRAM ARGUMENTS...

The working directory must be the node's data folder. This file runs in any container that has a Python, so it imports
only the standard library.
"""

import contextlib
import ctypes
import os
import pwd
import signal
import sys

PR_SET_PDEATHSIG = 1
STDOUT_FILENO = 1
STDERR_FILENO = 2


def chown_data_folder_and_output_files(account: pwd.struct_passwd) -> None:
    """Makes a user the owner of the working directory, its content, and the files of standard output and error."""
    for folder, _, file_names in os.walk("."):
        file_paths = [os.path.join(folder, name) for name in file_names]  # noqa: PTH118 - pathlib is slow to import.
        for path in (folder, *file_paths):
            os.chown(path, account.pw_uid, account.pw_gid, follow_symlinks=False)
    # Some programs reopen their output through /dev/stdout and /dev/stderr, which needs permission on the files.
    for fd in (STDOUT_FILENO, STDERR_FILENO):
        with contextlib.suppress(OSError):
            os.fchown(fd, account.pw_uid, account.pw_gid)


def main(user: str, *command: str) -> None:
    try:
        account = pwd.getpwuid(int(user)) if user.isdecimal() else pwd.getpwnam(user)
    except KeyError:
        sys.exit(f"there is no user {user} here: see `run_as` of the adapter")
    chown_data_folder_and_output_files(account)
    if os.environ.get("HOME") == "/root":
        os.environ["HOME"] = account.pw_dir
    os.environ.update(USER=account.pw_name, LOGNAME=account.pw_name)
    # The new user may be unable to read Python's library, but `os.execvp` imports a module from it on first use. This
    # call triggers that import before the user is switched.
    os.get_exec_path()
    os.initgroups(account.pw_name, account.pw_gid)
    os.setresgid(account.pw_gid, account.pw_gid, account.pw_gid)
    os.setresuid(account.pw_uid, account.pw_uid, account.pw_uid)
    # The kernel clears the parent-death signal when the user id changes, so the signal must be set again.
    ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGKILL)
    try:
        os.execvp(command[0], command)  # noqa: S606 - The command must not go through a shell.
    except OSError as error:
        sys.exit(f"{user} cannot start {command[0]}: {error.strerror}")


if __name__ == "__main__":
    main(*sys.argv[1:])
