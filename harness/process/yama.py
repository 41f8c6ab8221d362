"""Says what to do if the kernel refuses to let the harness trace a process, or read its memory."""

from __future__ import annotations

from pathlib import Path

SCOPE_FILE = Path("/proc/sys/kernel/yama/ptrace_scope")


def advise_on_refused_access() -> str:
    scope = SCOPE_FILE.read_text(encoding="ascii").strip() if SCOPE_FILE.exists() else "0"
    if scope == "0":
        return "if the node runs as another user or is not dumpable, run Splitbrain as root"
    if scope == "3":
        return "kernel.yama.ptrace_scope is 3: set it to 0 in /etc/sysctl.d, and reboot"
    return f"kernel.yama.ptrace_scope is {scope}: try `sudo sysctl -w kernel.yama.ptrace_scope=0`"
