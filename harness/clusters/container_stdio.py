"""Attaches to the standard streams of a container, and demultiplexes Docker's stream format."""

from __future__ import annotations

import os
import struct
from collections.abc import Iterator
from contextlib import suppress

from splitbrain.harness.containers.docker_engine import Engine

STREAM_STDOUT = 1
# Each frame starts with one byte for the stream, three bytes of padding, and four bytes for the payload's length.
FRAME_HEADER = struct.Struct(">BxxxL")


def attach_to_container(engine: Engine, container_id: str, *, stdin: bool = False) -> int:
    """Returns a file descriptor for the container's output. With `stdin`, writes to it reach the container's stdin."""
    parameters = {"stdin": int(stdin), "stdout": 1, "stderr": 1, "stream": 1, "logs": 0}
    socket_file = engine.api.attach_socket(container_id, params=parameters)
    fd = os.dup(socket_file.fileno())
    os.set_blocking(fd, True)
    # The Docker SDK returns a file object on top of a dedicated socket. Closing only the file would leak the socket.
    underlying_socket = getattr(socket_file, "_sock", None)
    # Since Python 3.13, a response prints a traceback if it is collected after its file was closed.
    getattr(socket_file, "_response", socket_file).close()
    socket_file.close()
    if underlying_socket is not None:
        underlying_socket.close()
    return fd


def read_stream_frames(fd: int) -> Iterator[tuple[int, bytes]]:
    """Yields (stream, payload) for each frame of an attached container's output, until the container exits."""
    with suppress(OSError), open(fd, "rb") as file:
        while len(header := file.read(FRAME_HEADER.size)) == FRAME_HEADER.size:
            stream, length = FRAME_HEADER.unpack(header)
            yield stream, file.read(length)
