"""Turns the symbols of native code into frames, whether a program has printed them or an unwinder has found them."""

from __future__ import annotations

import re

from splitbrain.harness.nodes.crashes.record import Frame, Origin
from splitbrain.harness.nodes.crashes.runtimes import rust
from splitbrain.harness.nodes.crashes.runtimes.runtime import choose_origin, remove_nested

LIBC = re.compile(r"(lib(c|pthread)[.-]|ld-)")
RUNTIME_MODULE = re.compile(
    rf"{LIBC.pattern}|lib(m|rt|dl|stdc\+\+|c\+\+\w*|gcc_s|unwind|[atml]san|ubsan|clang_rt|\w\wmalloc\w*|ffi|glog)[.-]"
    r"|(lib)?python[\d.]*|_(ctypes|cffi\w*)\.|\[|linux-vdso|(ba|da)?sh$|busybox$"
)
RUNTIME_FUNCTION = re.compile(
    r"(std|__gnu_cxx|__cxxabiv1|__sanitizer|__[atm]san|google|absl|spdlog|fmt|boost|folly)::|operator (new|delete)"
    r"|_(_+(libc|GI|interceptor|[atm]san|ubsan|cxa|assert|stack_chk|fortify|chk|pthread|mem|str|clone)|int_|IO_|Unwind)"
    r"|(_start|start_thread|clone3?|c?free|(m|c|re)alloc|malloc_\w+|je_\w+|pthread_\w+|mem(cpy|move|set|cmp|chr)"
    r"|strn?(len|cmp|cpy|cat|chr|dup)|v?[fs]?n?printf)$"
)
SYSTEM_LIBRARY = re.compile(r"(/usr)?/lib(64)?/([\w-]+-linux-\w+/)?lib[^/]*$")
SYSTEM_HEADER = re.compile(r"/include/(c\+\+|\S*bits)/")
RAISER = re.compile(
    r"(_+GI_+)?(abort|raise|gsignal|killpg|__restore_rt|__sigaction|__kernel_rt_sigreturn|__cxa_throw)$"
)
RUST_SYMBOL = re.compile(r"::h[\da-f]{16}\b|^<|^(core|alloc|__rustc)(::|\[)|^\w+\[[\da-f]{8,}\]|^rust_|::panicking::")
COMPILER_SUFFIX = re.compile(r" ?\[(clone|abi:)[^\]]*\]|\.(cold|part|isra|constprop|lto_priv|llvm)\b.*|@.*")


def make_frame(symbol: str, module: str = "", offset: str = "", file: str = "") -> Frame:
    is_library = SYSTEM_LIBRARY.match(module)
    module = module.rpartition("/")[2]
    place = file if symbol and file else "+".join(filter(None, (module, offset)))
    symbol = _demangle(symbol)
    if RUST_SYMBOL.search(symbol) or ".rs:" in file:
        return rust.make_frame(symbol, place)
    function = _simplify(symbol)
    is_runtime = (
        RUNTIME_MODULE.match(module)
        or RUNTIME_FUNCTION.match(function)
        or SYSTEM_HEADER.search(file)
        or not (function or place)
    )
    is_logger = function.startswith(("spdlog::", "boost::log::"))
    origin = choose_origin(raiser=RAISER.match(function), logger=is_logger, runtime=is_runtime, library=is_library)
    return Frame(function, place, origin, may_inline=origin is Origin.STORE and not file)


def _demangle(symbol: str) -> str:
    """Decodes only the qualified name, which is all that a frame keeps."""
    start = re.match(r"_ZZ?(N?)[KL]?(S[a-z])?", symbol)
    if start is None:
        return symbol
    names, rest = ["std"] if start[2] else [], symbol[start.end() :]
    while length := re.match(r"L?(\d+)", rest):
        end = length.end() + int(length[1])
        names.append(rest[length.end() : end])
        rest = rest[end:] if start[1] else "E"
    # Otherwise the method's name follows the arguments of a template, or is an operator's.
    return "::".join(names) if names and (start[2] or rest.startswith(("E", "B"))) else symbol


def _simplify(symbol: str) -> str:
    """Leaves out the return type, the parameters, and the arguments of templates."""
    name = COMPILER_SUFFIX.sub("", re.sub(r"\(anonymous namespace\)::|\{anonymous\}::|_GLOBAL__N_1::", "", symbol))
    name = remove_nested(r"<[^<>]*>", name).partition("(")[0].strip()
    return name if name.startswith("operator ") else name.rpartition(" ")[2].lstrip("*&?")
