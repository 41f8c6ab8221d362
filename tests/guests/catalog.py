"""The guests, and their processors."""

from typing import NamedTuple


class Architecture(NamedTuple):
    name: str  # in Debian and Go
    machine: str  # in uname(2)
    console: str
    qemu_package: str
    qemu_options: tuple[str, ...]

    @property
    def qemu(self) -> str:
        return f"qemu-system-{self.machine}"

    @property
    def gcc(self) -> str:
        return f"{self.machine}-linux-gnu-gcc"


class Guest(NamedTuple):
    architecture: Architecture
    kernel_suite: str


# Newer processors are slower to emulate, because of AVX and pointer authentication.
AMD64 = Architecture("amd64", "x86_64", "ttyS0", "qemu-system-x86", ("-cpu", "Westmere"))
ARM64 = Architecture("arm64", "aarch64", "ttyAMA0", "qemu-system-arm", ("-machine", "virt", "-cpu", "cortex-a72"))

GUESTS = {
    "oldest": Guest(AMD64, "bullseye"),
    "newest": Guest(AMD64, "trixie-backports"),
    "arm64": Guest(ARM64, "trixie"),
}

# All guests take their programs from this suite, which has this Python.
ROOT_SUITE = "bookworm"
PYTHON_VERSION = "3.11"
PYTHON = f"python{PYTHON_VERSION}"
