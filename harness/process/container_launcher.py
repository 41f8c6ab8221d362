"""The first process in a node's container. It acts as init, and starts the store's program.

    python container_launcher.py SOCKET USER LD_PRELOAD STOP_SIGNAL FOLDER... -- PROGRAM ARGUMENTS...

- SOCKET is the socket of the daemon that intercepts the program's file system calls.
- USER is the user who runs the program and becomes the owner of each FOLDER.
- LD_PRELOAD is the value of that environment variable for the program.
- STOP_SIGNAL is the number of the signal that stops a Compose service, or 0 for any other node.

SOCKET, USER and LD_PRELOAD may each be empty.
"""

# Keep all imports at the top of the file. The image may have no Python, so this script runs on a reduced copy of the
# host's Python (`harness/containers/portable_python.py`). That copy omits modules that are only imported inside
# functions.
import os
import sys

# `_collections_abc` is used instead of `collections.abc` so that nodes start faster: `os` has already loaded it.
from _collections_abc import Sequence

from splitbrain.harness.process import node_init_process, seccomp_launcher, setuid

END_OF_OPTIONS = "--"
NOBODY_ID = 65534


def parse_passwd_or_group_file(path: str, field_count: int) -> list[list[str]]:
    """Parses /etc/passwd or /etc/group. Returns [] if the container image lacks the file.

    Python's `pwd` and `grp` modules are avoided. They would load the image's NSS libraries, which may be incompatible
    with the host's C library that this script runs on.
    """
    try:
        with open(path, encoding="utf-8", errors="surrogateescape") as file:
            entries = [line.rstrip("\n").split(":") for line in file]
    except FileNotFoundError:
        return []
    return [entry for entry in entries if len(entry) == field_count and entry[2].isdecimal()]


def resolve_user_and_group(run_as: str, users: list[list[str]], groups: list[list[str]]) -> setuid.Account:
    """Looks up USER or USER:GROUP, each a name or a number, as `docker run --user` does.

    Raises `LookupError` if the image has no such user or group.
    """
    user, _, group = run_as.partition(":")
    entry = next((entry for entry in users if user in {entry[0], entry[2]}), None)
    if entry:
        name, uid, gid, home = entry[0], int(entry[2]), int(entry[3]), entry[5]
    elif user.isdecimal():
        name, uid, gid, home = user, int(user), 0, "/"
    elif user == "nobody":
        name, uid, gid, home = user, NOBODY_ID, NOBODY_ID, "/"
    else:
        raise LookupError(f"the image has no user {user}")
    if not group:
        other_gids = [int(entry[2]) for entry in groups if name in entry[3].split(",")]
        return setuid.Account(name, uid, gid, [gid, *other_gids], home)
    group_id = next((entry[2] for entry in groups if entry[0] == group), group)
    if not group_id.isdecimal():
        raise LookupError(f"the image has no group {group}")
    return setuid.Account(name, uid, int(group_id), [int(group_id)], home)


def main(arguments: list[str]) -> None:
    options_end = arguments.index(END_OF_OPTIONS)
    socket_path, run_as, ld_preload, stop_signal, *data_folders = arguments[:options_end]
    environment = node_init_process.read_env_vars_at_process_start()
    if ld_preload:
        environment["LD_PRELOAD"] = ld_preload
    account = None
    if run_as:
        try:
            account = resolve_user_and_group(
                run_as, parse_passwd_or_group_file("/etc/passwd", 7), parse_passwd_or_group_file("/etc/group", 4)
            )
        except LookupError as error:
            sys.exit(f"{error}: set `run_as` of the adapter to a user of the image, or to numbers such as 1000:1000")

    def exec_program(command: Sequence[str]) -> None:
        if socket_path:
            seccomp_launcher.install_filter_from_socket(socket_path, command[0])
        if account:
            setuid.switch_user(account, data_folders, environment)
        os.execvpe(command[0], list(command), environment)  # noqa: S606 - The command must not go through a shell.

    node_init_process.main(arguments[options_end + 1 :], exec_program, int(stop_signal))


if __name__ == "__main__":
    main(sys.argv[1:])
