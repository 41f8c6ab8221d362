"""The stack of a crashed thread, as the field `stack` of an exit event has it.

A *module* is the program or one of its shared libraries. A stack holds no arguments and no memory, and so no secrets.
"""

import msgspec


class NativeFrame(msgspec.Struct, frozen=True, omit_defaults=True):
    module: str  # its path as the node sees it; empty if the address is in no module, as after a call through NULL
    offset: int  # from the start of the module, and so the same in each run of one build; 0 without a module
    function: str | None = None  # demangled; only if the address lies inside that symbol
    file: str | None = None
    line: int | None = None
    build_id: str | None = None  # the module's; only without a function
    is_tail_call: bool = False  # The function has left the stack by a jump, so its place is unknown.


class NativeStack(msgspec.Struct, frozen=True, omit_defaults=True):
    frames: tuple[NativeFrame, ...]  # innermost first
    missing: str | None = None  # why there are no frames, with the remedy
    delay_seconds: float = 0.0  # for how long looking up the names has delayed the node's exit
