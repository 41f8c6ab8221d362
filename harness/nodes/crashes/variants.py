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
ERROR = re.compile(r"(?i)\b(err|error|fail\w*|fatal|cannot|can't|unable|could)\b(?!.*\b(state|role|message)\b)|Os \{")
# Rust's `{:?}`: a name in the middle of a sentence, and its fields
DEBUG_VALUE = re.compile(r"(?<=[\w:,=>][ =])(?![A-Z]+\b)(?!\w*Err)[A-Z]\w*(\(.*\)| \{.*\}|\(.*| \{.*)?")
# In any language, a constant after one of these nouns
NAMED_VALUE = re.compile(
    r"(?P<noun>(?i:\b(state|role|type|message|msg|request|response|command|event|mode|phase|variant))(?: is)?:? )"
    r"(?!\w*(Err|Exception))<?[A-Z][\w.]*"
)


def mask_variants(crash: Crash) -> Crash:
    gist = tuple(RUST_SLICED_TEXT.sub("", GO_REPANIC.sub("", part)) for part in crash.gist)
    is_relayed = any(frame.function.endswith("result::unwrap_failed") for frame in crash.stack)
    if (
        len(gist) == 1
        and crash.site
        and not is_relayed
        and not re.search(r"(?i)assertion (failed|[`'])|`Err`", gist[0])
    ):
        gist = (
            _mask_rust_panic(gist[0]) if "panicked at " in crash.message else NAMED_VALUE.sub(r"\g<noun>#", gist[0]),
        )
    return crash if gist == crash.gist else replace(crash, gist=gist, gist_in_1_2=crash.gist)


def _mask_rust_panic(gist: str) -> str:
    heading, colon, text = gist.partition(": ")
    value = DEBUG_VALUE.search(text)
    words = text[: value.start() + len("Os {")] if value else ""
    if ERROR.search(words.removeprefix("internal error: ")):
        return gist
    return heading + colon + DEBUG_VALUE.sub("#", text)
