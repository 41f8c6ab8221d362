"""Runs a client process so that it can resolve the host names of a Compose project.

    python -m splitbrain.harness.compose.name_resolver HOSTS_FILE MODULE [ARGUMENTS...]

Clients need these names because servers such as Kafka and MongoDB refer them to other servers by name. This process
mounts HOSTS_FILE over /etc/hosts in a private mount namespace, which works for clients in any language. If it lacks the
privilege for that, it patches Python's `socket` module instead, which helps only Python clients.
"""

from __future__ import annotations

import ctypes
import os
import runpy
import socket
import sys
from pathlib import Path
from typing import Any

# These constants are from linux/sched.h and linux/mount.h.
CLONE_NEWNS = 0x20000
MS_BIND = 0x1000
MS_REC = 0x4000
MS_SLAVE = 0x80000


def try_mount_hosts_file(hosts_file: Path) -> bool:
    libc = ctypes.CDLL(None)
    return bool(
        libc.unshare(CLONE_NEWNS) == 0
        # Turn off mount propagation to the host, so that the bind mount over /etc/hosts stays in this namespace.
        and libc.mount(None, b"/", None, ctypes.c_ulong(MS_REC | MS_SLAVE), None) == 0
        and libc.mount(os.fsencode(hosts_file), b"/etc/hosts", None, ctypes.c_ulong(MS_BIND), None) == 0
    )


def patch_python_resolver(hosts_file: Path) -> None:
    """Patches `socket.getaddrinfo` and `socket.gethostbyname` so that they look up names in `hosts_file` first.

    If the file has several addresses for a name, the first one is used.
    """
    addresses: dict[str, str] = {}
    for line in hosts_file.read_text(encoding="utf-8", errors="replace").splitlines():
        fields = line.partition("#")[0].split()
        for name in fields[1:]:
            addresses.setdefault(name, fields[0])
    getaddrinfo, gethostbyname = socket.getaddrinfo, socket.gethostbyname

    def get_address_info(host: Any, *arguments: Any, **options: Any) -> Any:
        return getaddrinfo(addresses.get(host, host), *arguments, **options)

    socket.getaddrinfo = get_address_info
    socket.gethostbyname = lambda host: gethostbyname(addresses.get(host, host))


def main(hosts_file: str, module: str, *arguments: str) -> None:
    if not try_mount_hosts_file(Path(hosts_file)):
        patch_python_resolver(Path(hosts_file))
    sys.argv[1:] = arguments
    runpy.run_module(module, run_name="__main__", alter_sys=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
