"""Finds the line of an adapter at which a method is defined, an exception was raised, or a thread hangs.

This module runs in the adapter's environment, so it uses only the standard library.
"""

from __future__ import annotations

import faulthandler
import inspect
import re
import tempfile
import traceback
from functools import lru_cache
from pathlib import Path
from typing import Any

FAULTHANDLER_FRAME = re.compile(r'File "(.*)", line (\d+) in (.*)')

StackFrames = tuple[tuple[str, int, str], ...]
"""The file, line and function of each frame of a stack, with the innermost frame last."""


def locate_method_definition(method: Any) -> str:
    """Returns the location of a method's definition, such as "etcd.py:31", or "" if it is not a Python function."""
    code = getattr(inspect.unwrap(method), "__code__", None)
    return f"{Path(code.co_filename).name}:{code.co_firstlineno}" if code else ""


def format_error_with_location(error: BaseException, adapter_file: Path) -> str:
    """Returns a message for the adapter's author, such as "KeyError: 'x' (etcd.py:31, in read)"."""
    if isinstance(error, SyntaxError) and error.lineno:
        return f"SyntaxError: {error.msg} ({adapter_file.name}:{error.lineno})"
    message = type(error).__name__
    if str(error):
        message += f": {error}"
    if location := locate_error(error, adapter_file):
        message += f" ({location})"
    return message


def locate_error(error: BaseException, adapter_file: Path) -> str:
    """Returns the line of the adapter that an exception came from, such as "etcd.py:31, in read"."""
    entries = traceback.walk_tb(error.__traceback__)
    frames = tuple((frame.f_code.co_filename, line, frame.f_code.co_name) for frame, line in entries)
    return _format_adapter_frame(frames, adapter_file)


def find_adapter_line_of_thread(thread_id: int, adapter_file: Path) -> str:
    """Returns the line of the adapter that a thread is executing. This pauses all threads for some milliseconds."""
    # Get the stacks from `faulthandler`, because `sys._current_frames` can crash the interpreter as follows:
    # 1. It allocates objects while it reads another thread's frames, which can trigger a garbage collection.
    # 2. The collection runs a finalizer, which may release the GIL.
    # 3. The other thread resumes, and frees the frames that are still being read.
    with tempfile.TemporaryFile() as file:
        faulthandler.dump_traceback(file)
        file.seek(0)
        stack = file.read().partition(b"0x%016x " % thread_id)[2].partition(b"\n\n")[0]
    return _format_adapter_frame(_parse_stack(stack), adapter_file)


def list_adapter_lines_of_threads(dump: bytes, adapter_file: Path) -> list[str]:
    """Takes a dump of faulthandler. Threads that wait in the standard library, as for a socket, come last."""
    stacks = [_parse_stack(stack) for stack in dump.split(b"\n\n")]
    stacks = [frames for frames in stacks if any(Path(path).parent == adapter_file.parent for path, _, _ in frames)]
    stacks.sort(key=lambda frames: Path(frames[-1][0]).parent == Path(tempfile.__file__).parent)
    return list(dict.fromkeys(_format_adapter_frame(frames, adapter_file) for frames in stacks))


def _parse_stack(stack: bytes) -> StackFrames:
    frames = FAULTHANDLER_FRAME.findall(stack.decode("unicode_escape", errors="replace"))
    return tuple((path, int(line), name) for path, line, name in reversed(frames))


@lru_cache  # Cache the result, because the same stack trace recurs on every poll of a node that is down.
def _format_adapter_frame(frames: StackFrames, adapter_file: Path) -> str:
    """Formats the stack frame that is most useful to the adapter's author.

    That is the innermost frame in the adapter's file. The fallbacks are the innermost frame in the adapter's folder,
    and then the innermost frame of all.
    """
    in_file = [frame for frame in frames if Path(frame[0]) == adapter_file]
    in_folder = [frame for frame in frames if Path(frame[0]).parent == adapter_file.parent]
    candidates = in_file or in_folder or frames
    if not candidates:
        return ""
    path, line, function = candidates[-1]
    return f"{Path(path).name}:{line}, in {function}"
