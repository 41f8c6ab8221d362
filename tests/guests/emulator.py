"""Boots a guest under QEMU, without KVM and without a network device."""

import re
import subprocess
import threading
from pathlib import Path

from tests.guests.catalog import Architecture
from tests.guests.host_tools import GuestError

STATUS_LINE = re.compile(r"the job has ended with status (\d+)")
KERNEL_PARAMETERS = "quiet panic=-1 mitigations=off cryptomgr.notests tsc=reliable"


def build_qemu_command(architecture: Architecture, root: Path, kernel: Path, project_disk: Path) -> list[str]:
    command = [
        *(architecture.qemu, *architecture.qemu_options),
        *("-accel", "tcg", "-m", "3G"),
        # The guest's clock counts instructions, so that a slow or busy host causes no timeouts in it.
        # That allows only one core: with two, Linux hangs at boot under QEMU 7.2.
        *("-icount", "shift=1"),
        *("-nodefaults", "-nic", "none", "-display", "none", "-serial", "stdio", "-no-reboot"),
        *("-device", "virtio-rng-pci"),
        *("-kernel", str(kernel / "vmlinuz"), "-initrd", str(kernel / "initrd")),
        *("-append", f"console={architecture.console} {KERNEL_PARAMETERS}"),
    ]
    for disk in (root / "root.img", kernel / "modules.img", project_disk):
        command += ["-drive", f"file={disk},format=raw,if=virtio,snapshot=on"]
    return command


def run_emulator(command: list[str], timeout_seconds: float) -> int:
    """Prints the guest's console, and returns the exit status of its job."""
    status = None
    with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, errors="replace") as qemu:
        timer = threading.Timer(timeout_seconds, qemu.kill)
        timer.start()
        try:
            for line in qemu.stdout:
                print(line, end="")
                if match := STATUS_LINE.search(line):
                    status = int(match[1])
        finally:
            timer.cancel()
            qemu.kill()
    if status is None:
        raise GuestError(f"the guest has crashed, or has not finished within {timeout_seconds:g} s (--timeout)")
    return status
