"""Turns the addresses of a backtrace into the fields of `NativeFrame`, with names that are still mangled."""

import ctypes
from _collections_abc import Iterator
from ctypes import byref, c_int, c_uint64, c_void_p

from splitbrain.harness.stacks import libdw
from splitbrain.harness.stacks.unwinder import MAX_FRAMES, Backtrace

DW_TAG_INLINED_SUBROUTINE = 0x1D
DW_AT_NAME = 0x03
DW_AT_CALL_FILE = 0x58
DW_AT_CALL_LINE = 0x59
DW_AT_LINKAGE_NAME = 0x6E

Frame = dict[str, str | int | None]
Die = ctypes.Array[c_uint64]


def list_frames(backtrace: Backtrace, *, reads_dwarf: bool) -> list[Frame]:
    """With `reads_dwarf`, adds files, lines and inlined functions, which takes seconds in a large program."""
    frames_by_address = {
        address: _describe_address(backtrace, address, reads_dwarf=reads_dwarf) for address in set(backtrace.addresses)
    }
    frames: list[Frame] = []
    for address in backtrace.addresses:
        if frames and (callee := backtrace.callees.get(address)):
            frames += _recover_tail_call(backtrace, callee, frames[-1])
        frames += frames_by_address[address]
    return frames[:MAX_FRAMES]


def _recover_tail_call(backtrace: Backtrace, callee: int, inner: Frame) -> list[Frame]:
    """A function that ends in `must(ok)` may jump there and leave no frame. Its caller's instruction still names it."""
    (frame,) = _describe_address(backtrace, callee, reads_dwarf=False)
    names = {str(each.get("function") or "").partition(".")[0] for each in (frame, inner)}  # without ".cold"
    return [{**frame, "is_tail_call": True}] if len(names - {""}) == 2 else []


def _describe_address(backtrace: Backtrace, address: int, *, reads_dwarf: bool) -> list[Frame]:
    if not (found := backtrace.find_module(address)):
        return [{"module": "", "offset": 0}]
    module, path, start = found
    frame: Frame = {
        "module": "[vdso]" if path.startswith(b"[vdso") else _decode(path.removesuffix(b" (deleted)")),
        "offset": address - start,
        "function": _find_symbol(backtrace.dw, module, address),
    }
    if not frame["function"]:
        frame["build_id"] = _read_build_id(backtrace.dw, module)
    unit, bias = None, c_uint64()
    # libdw's own lookup needs the section .debug_aranges, which Clang leaves out.
    while reads_dwarf and (unit := backtrace.dw.dwfl_module_nextcu(module, unit, byref(bias))):
        if backtrace.dw.dwarf_haspc(unit, address - bias.value) > 0:
            return [frame | source for source in _list_sources(backtrace.dw, unit, address - bias.value)]
    return [frame]


def _find_symbol(dw: ctypes.CDLL, module: int, address: int) -> str | None:
    offset, symbol = c_uint64(), libdw.Symbol()
    name = dw.dwfl_module_addrinfo(module, address, byref(offset), symbol, None, None, None)
    return _decode(name) if offset.value < symbol[libdw.SYMBOL_SIZE_INDEX] else None


def _read_build_id(dw: ctypes.CDLL, module: int) -> str | None:
    bits = c_void_p()
    size = dw.dwfl_module_build_id(module, byref(bits), byref(c_uint64()))
    return ctypes.string_at(bits, size).hex() if size > 0 else None


def _list_sources(dw: ctypes.CDLL, unit: int, address: int) -> Iterator[Frame]:
    """Yields the inlined functions at an address, innermost first, and then the place in the function around them."""
    row, row_line, files = dw.dwarf_getsrc_die(unit, address), c_int(), c_void_p()
    dw.dwarf_lineno(row, byref(row_line))
    dw.dwarf_getsrcfiles(unit, byref(files), None)
    file, line = dw.dwarf_linesrc(row, None, None), row_line.value
    for call in reversed(_list_inlined_calls(dw, unit, address)):
        name = _read_string(dw, call, DW_AT_LINKAGE_NAME) or _read_string(dw, call, DW_AT_NAME)
        yield {"function": name, "file": _decode(file), "line": line or None}
        file = dw.dwarf_filesrc(files, _read_number(dw, call, DW_AT_CALL_FILE), None, None)
        line = _read_number(dw, call, DW_AT_CALL_LINE)
    yield {"file": _decode(file), "line": line or None}


def _list_inlined_calls(dw: ctypes.CDLL, unit: int, address: int) -> list[Die]:
    scopes: list[Die] = []

    def check_function(function: int, _argument: int) -> bool:
        if dw.dwarf_haspc(function, address) > 0:
            scopes.append(libdw.Die(*libdw.Die.from_address(function)))
        return bool(scopes)

    dw.dwarf_getfuncs(unit, libdw.Callback(check_function), None, 0)
    while scopes and (child := _find_child_scope(dw, scopes[-1], address)):
        scopes.append(child)
    return [scope for scope in scopes if dw.dwarf_tag(scope) == DW_TAG_INLINED_SUBROUTINE]


def _find_child_scope(dw: ctypes.CDLL, scope: Die, address: int) -> Die | None:
    child = libdw.Die()
    is_at_end = dw.dwarf_child(scope, child)
    while not is_at_end:
        if dw.dwarf_haspc(child, address) > 0:
            return child
        is_at_end = dw.dwarf_siblingof(child, child)
    return None


def _read_string(dw: ctypes.CDLL, die: Die, name: int) -> str | None:
    attribute = libdw.Attribute()
    return _decode(dw.dwarf_formstring(dw.dwarf_attr_integrate(die, name, attribute)))


def _read_number(dw: ctypes.CDLL, die: Die, name: int) -> int:
    attribute, number = libdw.Attribute(), c_uint64()
    dw.dwarf_formudata(dw.dwarf_attr_integrate(die, name, attribute), byref(number))
    return number.value


def _decode(text: bytes | None) -> str | None:
    return text.decode(errors="replace") if text else None
