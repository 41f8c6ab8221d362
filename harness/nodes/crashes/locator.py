"""Gives a crash its site, from the stack that it has printed or from a *captured* one: the tracer's, or the JVM's."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import msgspec
from msgspec.structs import replace

from splitbrain.harness.nodes.crashes.record import Clues, Crash, CrashKind, Frame, Source
from splitbrain.harness.nodes.crashes.runtimes.hs_err import parse_frames
from splitbrain.harness.nodes.crashes.runtimes.native_frames import make_frame
from splitbrain.harness.nodes.crashes.site import MAX_FRAMES, choose_site
from splitbrain.harness.nodes.crashes.variants import mask_variants
from splitbrain.harness.nodes.error_lines import is_mild
from splitbrain.harness.stacks.native_stack import NativeFrame, NativeStack

BUILD_ID_DIGITS = 8


def locate_crash(printed: Crash, fields: Mapping[str, Any] = {}) -> Crash:
    """`fields` are those of the exit event, if the crash has ended its process."""
    captured = read_captured_crash(printed, fields)
    site, stack = choose_site(printed, captured)
    located = replace(
        printed,
        gist=captured.gist if site and captured.stack and stack == captured.stack else printed.gist,
        stack=stack,
        clues=Clues(),
        site=add_build(site, list_traced_frames(fields)),
    )
    return mask_variants(located)


def read_captured_crash(printed: Crash, fields: Mapping[str, Any]) -> Crash:
    frames = list_captured_frames(fields)
    # A mere warning before a signal is no part of the bug.
    gist = () if printed.source >= Source.LAST_ERROR and is_mild(printed.message) else printed.gist
    clues = Clues(
        is_overflow=len(frames) >= MAX_FRAMES and printed.kind is CrashKind.MEMORY_ERROR,
        is_silent_abort=printed.kind is CrashKind.ABORT and not gist,
        shows_inlining=bool(list_traced_frames(fields)),
    )
    return Crash(gist=gist, stack=frames, clues=clues)


def list_captured_frames(fields: Mapping[str, Any]) -> tuple[Frame, ...]:
    return tuple(map(_convert_frame, list_traced_frames(fields))) or parse_frames(fields.get("jvm_frames", ()))


def list_traced_frames(fields: Mapping[str, Any]) -> tuple[NativeFrame, ...]:
    return msgspec.convert(fields["stack"], NativeStack).frames if "stack" in fields else ()


def _convert_frame(traced: NativeFrame) -> Frame:
    offset, file = hex(traced.offset) if traced.module else "", f"{traced.file}:{traced.line}" if traced.file else ""
    frame = make_frame(traced.function or "", traced.module, offset, file)
    if traced.file and not traced.line:  # The optimizer has merged the code of several places.
        frame = replace(frame, may_inline=True)
    return frame


def add_build(site: str, traced: tuple[NativeFrame, ...]) -> str:
    builds = (frame.build_id for frame in traced if f"+{frame.offset:#x} " in f"{site} ")
    build_id = next(filter(None, builds), None)
    return f"{site} (build {build_id[:BUILD_ID_DIGITS]})" if build_id else site
