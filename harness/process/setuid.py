"""Runs a node's program as another user, after making that user the owner of the node's data folder.

    python setuid.py USER PROGRAM ARGUMENTS...

The working directory must be the node's data folder. This file also runs whenever a container starts, so it imports
only standard library modules that load quickly.
"""

import _signal as signal  # type: ignore[import-not-found]
import ctypes
import os
import pwd
import sys
from _collections_abc import MutableMapping, Sequence

PR_SET_PDEATHSIG = 1
STDOUT_FILENO = 1
STDERR_FILENO = 2


class Account:
    """The Unix user account under which a node runs."""

    def __init__(self, name: str, uid: int, gid: int, group_ids: list[int], home: str) -> None:
        self.name = name
        self.uid = uid
        self.gid = gid
        self.group_ids = group_ids
        self.home = home


def chown_data_and_output_files(account: Account, data_folders: Sequence[str]) -> None:
    """Makes a user the owner of the data folders (recursively), and of the files that stdout and stderr go to."""
    for data_folder in data_folders:
        for folder, _, file_names in os.walk(data_folder):
            file_paths = [os.path.join(folder, name) for name in file_names]  # noqa: PTH118 - pathlib loads slowly.
            for path in (folder, *file_paths):
                os.chown(path, account.uid, account.gid, follow_symlinks=False)
    # Some programs reopen their output as /dev/stdout and /dev/stderr. That works only if the user may write to the
    # underlying files.
    for fd in (STDOUT_FILENO, STDERR_FILENO):
        try:
            os.fchown(fd, account.uid, account.gid)
        except OSError:
            continue


def switch_user(account: Account, data_folders: Sequence[str], environment: MutableMapping[str, str]) -> None:
    """Switches this process to another user, and makes that user the owner of the data folders.

    Also sets USER and LOGNAME in `environment`, and HOME if it was /root.

    Raises `OSError` if the kernel refuses.
    """
    chown_data_and_output_files(account, data_folders)
    if environment.get("HOME") == "/root":
        environment["HOME"] = account.home
    environment.update({"USER": account.name, "LOGNAME": account.name})
    # `os.execvp` imports a module the first time that it is called, but the new user may have no permission to read
    # Python's library. So trigger that import now, before switching users.
    os.get_exec_path()
    os.setgroups(account.group_ids)
    os.setresgid(account.gid, account.gid, account.gid)
    os.setresuid(account.uid, account.uid, account.uid)
    # The kernel clears the parent-death signal when the user id changes, so the signal must be set again.
    ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGKILL)


def main(user: str, *command: str) -> None:
    try:
        entry = pwd.getpwuid(int(user)) if user.isdecimal() else pwd.getpwnam(user)
    except KeyError:
        sys.exit(f"there is no user {user} here: see `run_as` of the adapter")
    group_ids = os.getgrouplist(entry.pw_name, entry.pw_gid)
    switch_user(Account(entry.pw_name, entry.pw_uid, entry.pw_gid, group_ids, entry.pw_dir), ["."], os.environ)
    try:
        os.execvp(command[0], command)  # noqa: S606 - The command must not go through a shell.
    except OSError as error:
        sys.exit(f"{user} cannot start {command[0]}: {error.strerror}")


if __name__ == "__main__":
    main(*sys.argv[1:])
