"""Moves this process into new user, network, mount, IPC and PID namespaces. On most machines, that needs no root.

When PID 1 of a PID namespace exits, the kernel kills all other processes in it. So not even a daemon can outlive this
process. The IPC namespace does the same for the System V shared memory that a killed node leaves behind.

The user keeps the same uid and gid inside the namespace, instead of becoming root. A program that appeared to be root,
but lacked root's privileges, would behave differently than it does outside.
"""

from __future__ import annotations

import ctypes
import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from splitbrain.harness.process.setns import CLONE_NEWNET, check_libc_result
from splitbrain.harness.util.errors import HostError

# The following flags are from linux/sched.h and linux/mount.h.
CLONE_NEWNS = 0x00020000
CLONE_NEWIPC = 0x08000000
CLONE_NEWUSER = 0x10000000
CLONE_NEWPID = 0x20000000
MS_NOSUID = 2
MS_NODEV = 4
MS_NOEXEC = 8

SYSCTL_ROOT = Path("/proc/sys")
CONTAINER_MARKERS = (Path("/.dockerenv"), Path("/run/.containerenv"))  # Docker and Podman create these files.

RESTRICTING_SYSCTLS = {
    "user.max_user_namespaces": ("0", "10000"),
    "kernel.unprivileged_userns_clone": ("0", "1"),
    # Ubuntu 24.04 enables this sysctl by default. A process can then still create a user namespace, but gets no
    # capabilities inside it.
    "kernel.apparmor_restrict_unprivileged_userns": ("1", "0"),
}
"""Maps each sysctl that can restrict user namespaces to its restricting value and to a value that allows them."""

_libc = ctypes.CDLL(None, use_errno=True)


def enter_new_namespaces() -> None:
    """Creates the namespaces and forks. Only the child returns, as PID 1; the parent waits and exits with its status.

    The calling process must have a single thread. Raises `HostError` if this machine forbids namespaces.
    """
    with _translate_namespace_error("no user namespace is allowed here"):
        _enter_user_namespace()
    with _translate_namespace_error("a user namespace is allowed here, but no network namespace within it"):
        check_libc_result(_libc.unshare(CLONE_NEWNET | CLONE_NEWNS | CLONE_NEWPID))
    _libc.unshare(CLONE_NEWIPC)  # A kernel may lack these namespaces, and nodes also work without one.
    if child_pid := os.fork():
        _, wait_status = os.waitpid(child_pid, 0)
        os._exit(os.waitstatus_to_exitcode(wait_status) & 0xFF)
    # /proc must be mounted again to show the pids of the new PID namespace, which programs expect to find there. Some
    # containers forbid that mount. The error is ignored, and /proc then keeps showing the outer pids.
    _libc.mount(b"proc", b"/proc", b"proc", MS_NOSUID | MS_NODEV | MS_NOEXEC, None)


@contextmanager
def _translate_namespace_error(message: str) -> Iterator[None]:
    """Turns an `OSError` into a `HostError` that explains how to allow namespaces."""
    try:
        yield
    except OSError as error:
        raise HostError(f"{message}: {error.strerror}{_advice_for_allowing_namespaces()}") from error


def _enter_user_namespace() -> None:
    """Enters a new user namespace.

    A helper process stays outside the namespace, and sets up its uid and gid maps from there; see user_namespaces(7).
    """
    ready_read_fd, ready_write_fd = os.pipe()
    mapper_pid = os.fork()
    if not mapper_pid:
        os.close(ready_write_fd)
        is_mapped = os.read(ready_read_fd, 1) and _write_identity_id_maps(os.getppid())
        os._exit(0 if is_mapped else 1)
    os.close(ready_read_fd)
    try:
        check_libc_result(_libc.unshare(CLONE_NEWUSER))
        os.write(ready_write_fd, b"!")
    finally:
        os.close(ready_write_fd)
        _, wait_status = os.waitpid(mapper_pid, 0)
    if wait_status:
        raise PermissionError(0, "the kernel rejects its uid and gid maps")


def _write_identity_id_maps(pid: int) -> bool:
    """Makes user and group ids mean the same inside the user namespace of `pid` as outside.

    Root can do that for all ids, and any other user only for their own. Returns True on success.
    """
    for map_name, effective_id in (("uid_map", os.geteuid()), ("gid_map", os.getegid())):
        ranges = [line.split() for line in Path(f"/proc/self/{map_name}").read_text(encoding="ascii").splitlines()]
        full_map = "".join(f"{first_id} {first_id} {count}\n" for first_id, _, count in ranges)
        if _try_write_file(f"/proc/{pid}/{map_name}", full_map):
            continue
        # The kernel lets an unprivileged user write a gid map only after setgroups(2) has been disabled.
        _try_write_file(f"/proc/{pid}/setgroups", "deny")
        if not _try_write_file(f"/proc/{pid}/{map_name}", f"{effective_id} {effective_id} 1"):
            return False
    return True


def _try_write_file(path: str, content: str) -> bool:
    try:
        Path(path).write_text(content, encoding="ascii")
    except OSError:
        return False
    return True


def _advice_for_allowing_namespaces() -> str:
    """Returns advice on how to enable namespaces on this machine, to append to an error message. It may be empty."""
    advice = ""
    for name, (restricting_value, allowing_value) in RESTRICTING_SYSCTLS.items():
        if _read_sysctl(name) == restricting_value:
            advice += f"; allow it with: sudo sysctl {name}={allowing_value}"
    # Inside a container, changing the host's sysctls may not be enough: the container's seccomp profile can forbid
    # namespaces too. So the advice mentions that as well.
    if any(marker.exists() for marker in CONTAINER_MARKERS):
        advice += "; a container may do it if it was started with --security-opt seccomp=unconfined"
    return advice


def _read_sysctl(name: str) -> str | None:
    """Returns the value of a sysctl, or None if this kernel does not have it or this user may not read it."""
    try:
        return SYSCTL_ROOT.joinpath(*name.split(".")).read_text(encoding="ascii").strip()
    except OSError:
        return None
