"""Reads the files of /proc for the monitors, which read hundreds of them in each second of a run."""

from __future__ import annotations

import os

READ_BYTES = 1 << 14


def read_proc_file(name: str) -> bytes:
    """`name` is relative to /proc. A file object would take three more system calls."""
    fd = os.open(f"/proc/{name}", os.O_RDONLY)
    try:
        content = b""
        while chunk := os.read(fd, READ_BYTES):
            content += chunk
        return content
    finally:
        os.close(fd)
