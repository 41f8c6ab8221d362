"""Names a crash after its gist and its site, as in `signal 6/the log has a gap at #/in Log.append`.

The *gist* is the part of its message that gives the reason. The *site* is where in the store's code it happened
(`harness/nodes/crashes/site.py`). A name must be the same on every node and after a rebuild, or a known crash would be
new every night. So numbers and paths are masked: "a gap at 17" becomes "a gap at #". But it must also differ between
bugs, or the mark of one would hide another.

No name achieves both every time. So a finding also keeps its call paths and, unless its site identifies it, its last
words. `harness/campaigns/covered_crashes.py` shows by them what a mark has covered.
"""

from __future__ import annotations

import re

from msgspec.structs import replace

from splitbrain.harness.diagnosis.error_signature import mask_crash_message
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.nodes.crash_kinds import find_exit_signal
from splitbrain.harness.nodes.crashes.last_words import strip_json_fields
from splitbrain.harness.nodes.crashes.record import Crash, CrashKind
from splitbrain.harness.nodes.crashes.site import list_call_path
from splitbrain.harness.nodes.error_lines import CRASH_LINE, shorten_for_quoting
from splitbrain.harness.util.secrets.masking import mask_secrets, mask_strong_secrets

MAX_DETAILS = 10
SOURCE_LINE = re.compile(r"[^/]+?\.\w+(?::\d+)+")
FOLDERS = re.compile(r"(?<![\w/])/\S*/")
# Without debug information, only its line may tell one Rust panic from another.
NUMBERS = re.compile(r"(?<!\.rs:)\b\w*\d\w*(?:[ ,.:/+-]+\w*\d\w*)*")


def name_exit(crash: Crash, status: int | None) -> str:
    # It depends on a program's settings whether a panic ends in a signal.
    exit_signal = None if CRASH_LINE.search(crash.message) else find_exit_signal(status)
    parts = [f"signal {exit_signal}" if exit_signal else "", name_crash(crash)]
    return "/".join(filter(None, parts)) or f"status {status or 0}"


def name_crash(crash: Crash) -> str:
    return "/".join(filter(None, [name_gist(crash), name_site(crash)]))


def name_gist(crash: Crash) -> str:
    parts = filter(None, (*(mask_crash_message(shorten_for_quoting(part)) for part in crash.gist), crash.number))
    return "/".join(re.sub(r"^(in|at) ", lambda word: word[0].title(), part) for part in parts)  # unlike a site


def name_site(crash: Crash) -> str:
    """An offset holds only within one build, so it is left out if the store has given a reason."""
    has_reason = crash.gist and crash.kind is not CrashKind.MEMORY_ERROR and not re.search("signal|SIG", crash.message)
    return "" if has_reason and "+0x" in crash.site else mask_strong_secrets(crash.site).replace("/", " ")


def add_crash_details(finding: Finding, first: Crash, *repeats: Crash) -> Finding:
    last_words = dict.fromkeys(_mask_last_words(crash) for crash in (first, *repeats) if not crash.is_identified)
    stack = tuple(mask_secrets(str(frame)) for frame in first.stack)
    paths = dict.fromkeys(filter(None, map(_format_call_path, (first, *repeats))))
    return replace(
        finding, stack=stack, last_words=tuple(last_words)[:MAX_DETAILS], call_paths=tuple(paths)[:MAX_DETAILS]
    )


def _format_call_path(crash: Crash) -> tuple[str, ...]:
    """Only a source line is the same for each start of a build."""
    frames = (replace(frame, place="".join(SOURCE_LINE.findall(frame.place))) for frame in list_call_path(crash))
    return tuple(mask_secrets(str(frame)) for frame in frames)


def _mask_last_words(crash: Crash) -> str:
    """Hides only numbers and folders, since what the signature hides may be what tells two bugs apart."""
    texts = (strip_json_fields(mask_secrets(line)) for line in crash.last_words or [crash.message])
    lines = (NUMBERS.sub("#", FOLDERS.sub("", text)) for text in texts)
    return " / ".join(dict.fromkeys(filter(None, [*lines, crash.site]))) or "nothing"
