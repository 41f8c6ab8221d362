"""Removes from a gist what differs between the occurrences of one crash, although it looks like words.

That is mostly the variant of an enum, as in "unexpected message Heartbeat { term: 4 }". That of an *error* stays:
one `unwrap` near `main` relays the errors of many bugs, and nothing else tells them apart.
"""

from __future__ import annotations

import re

from msgspec.structs import replace

from splitbrain.harness.nodes.crashes.record import Crash

GO_REPANIC = re.compile(r" \[recovered(, repanicked)?\]")
RUST_SLICED_TEXT = re.compile(r"(?<=out of bounds) of `.*|(?<=char boundary); it is inside .*| when slicing `.*")
CUE = r"(?i:\b(state|role|type|message|msg|request|response|command|event|entry|mode|phase|variant|unexpected|got))"
# In any language, a constant after a cue
NAMED_VALUE = re.compile(rf"(?P<before>{CUE}( is)?:? )(?!\w*(Err|Exception)|EOF)<?[A-Z][\w.]*")
# Rust's `{:?}`: a name and its fields. After a colon it is usually an error, so there it needs a cue.
DEBUG_VALUE = re.compile(
    rf"(?P<before>([\w,=>][ =]|{CUE}: |(?i:\b(unexpected|unhandled|unknown|invalid|unreachable)\b)[\w ]*: )[`'(]?"
    r"|^panic: (?=\w+(\(.*\)| \{.*\})? is ))(?![A-Z]+\b|\w*Err)[A-Z]\w*(\(.*\)| \{.*\}|\(.*| \{.*)?"
)
# From here on, a message is about an error, or quotes source code.
VERBATIM = re.compile(
    r"(?i)(?<!internal )\b(err|errors?|fail\w*|assertion|returned|due to|because)\b"
    r"|\b(cannot|can't|unable|could not)\b[^:{(]*: |Os \{"
)


def mask_variants(crash: Crash) -> Crash:
    gist = tuple(RUST_SLICED_TEXT.sub("", GO_REPANIC.sub("", part)) for part in crash.gist)
    is_relayed = any(frame.function.endswith("result::unwrap_failed") for frame in crash.stack)
    if len(gist) == 1 and crash.site and not is_relayed and not gist[0].startswith("panic: called `"):
        verbatim = VERBATIM.search(gist[0])
        end = verbatim.start() if verbatim else len(gist[0])
        pattern = DEBUG_VALUE if "panicked at " in crash.message else NAMED_VALUE
        gist = (pattern.sub(lambda value: f"{value['before']}#" if value.end("before") < end else value[0], gist[0]),)
    return replace(crash, gist=gist)
