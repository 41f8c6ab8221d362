"""Moves this process into namespaces of its own: users, network, mounts, processes. Any user may do that, on most machines.

Whatever is started there ends with this process, daemons too, because the kernel ends a namespace of processes with its first one.
Each user is there who he is outside: a program that found itself to be root without root's rights would behave differently.
"""

from __future__ import annotations

import ctypes
import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from splitbrain.harness.process.setns import NEW_NETWORK, checked
from splitbrain.harness.util.errors import HostError

NEW_USERS, NEW_MOUNTS, NEW_PROCESSES = 0x10000000, 0x20000, 0x20000000
NO_SUID, NO_DEVICES, NO_PROGRAMS = 2, 4, 8  # mount flags that the kernel wants to see for /proc

SYSCTL_ROOT = Path("/proc/sys")
CONTAINER_MARKERS = (Path("/.dockerenv"), Path("/run/.containerenv"))  # Docker, Podman

RESTRICTING_SYSCTLS = {
    "user.max_user_namespaces": ("0", "10000"),
    "kernel.unprivileged_userns_clone": ("0", "1"),
    # The default of Ubuntu 24.04. It lets a process create a user namespace, but denies it all capabilities there.
    "kernel.apparmor_restrict_unprivileged_userns": ("1", "0"),
}
"""Maps each sysctl that can restrict user namespaces to its restricting value and to a value that allows them."""

_libc = ctypes.CDLL(None, use_errno=True)


def enter_new_namespaces() -> None:
    """Returns in a child of this process, which is the first one in the new namespaces; this process waits, and ends like it.

    Raises `HostError` in the kernel's words where that is forbidden. This process must have one thread.
    """
    with _refused_as("no user namespace is allowed here"):
        _enter_users()
    with _refused_as("a user namespace is allowed here, but no network namespace within it"):
        checked(_libc.unshare(NEW_NETWORK | NEW_MOUNTS | NEW_PROCESSES))
    if child := os.fork():
        _, status = os.waitpid(child, 0)
        os._exit(os.waitstatus_to_exitcode(status) & 0xFF)
    # Programs look themselves up in /proc. In some containers nobody may mount it; then they find the ids of outside.
    _libc.mount(b"proc", b"/proc", b"proc", NO_SUID | NO_DEVICES | NO_PROGRAMS, None)


@contextmanager
def _refused_as(words: str) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise HostError(f"{words}: {error.strerror}{_advice()}") from error


def _enter_users() -> None:
    """Moves to a new namespace of users; a child that stays outside says who is who there."""
    entered, telling = os.pipe()
    outside = os.fork()
    if not outside:
        os.close(telling)
        os._exit(0 if os.read(entered, 1) and _introduce(os.getppid()) else 1)
    os.close(entered)
    try:
        checked(_libc.unshare(NEW_USERS))
        os.write(telling, b"!")
    finally:
        os.close(telling)
        _, status = os.waitpid(outside, 0)
    if status:
        raise PermissionError(0, "the kernel does not accept its users")


def _introduce(pid: int) -> bool:
    """Maps ids to themselves: all of them if this user may do that (root), or his own."""
    for kind, own in (("uid", os.geteuid()), ("gid", os.getegid())):
        known = [line.split() for line in Path(f"/proc/self/{kind}_map").read_text(encoding="ascii").splitlines()]
        everybody = "".join(f"{first} {first} {count}\n" for first, _, count in known)
        if _written(f"/proc/{pid}/{kind}_map", everybody):
            continue
        _written(f"/proc/{pid}/setgroups", "deny")  # the kernel's condition for mapping one's own group
        if not _written(f"/proc/{pid}/{kind}_map", f"{own} {own} 1"):
            return False
    return True


def _written(path: str, content: str) -> bool:
    try:
        Path(path).write_text(content, encoding="ascii")
    except OSError:
        return False
    return True


def _advice() -> str:
    """Returns the end of an error message that explains how to allow namespaces here, or "" if that is unknown."""
    advice = ""
    for name, (restricting, allowing) in RESTRICTING_SYSCTLS.items():
        if _read_sysctl(name) == restricting:
            advice += f"; allow it with: sudo sysctl {name}={allowing}"
    # A container sees its host's sysctls, but its own seccomp profile may be what forbids namespaces.
    if any(marker.exists() for marker in CONTAINER_MARKERS):
        advice += "; a container may do it if it was started with --security-opt seccomp=unconfined"
    return advice


def _read_sysctl(name: str) -> str | None:
    """Returns None if this kernel has no such sysctl, or if this user may not read it."""
    try:
        return SYSCTL_ROOT.joinpath(*name.split(".")).read_text(encoding="ascii").strip()
    except OSError:
        return None
