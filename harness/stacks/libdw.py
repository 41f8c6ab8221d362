"""Declares the parts of elfutils' libdw that are used here; see elfutils/libdwfl.h and elfutils/libdw.h."""

import ctypes
from ctypes import c_bool, c_char_p, c_int, c_ssize_t, c_uint64, c_void_p

SONAME = "libdw.so.1"
NOT_INSTALLED = "elfutils is not installed: on Debian and Ubuntu, type `apt install elfutils`"

Callback = ctypes.CFUNCTYPE(c_int, c_void_p, c_void_p)  # It returns whether to stop.
Die = c_uint64 * 4  # `Dwarf_Die`, an entry of the debug information
Attribute = c_uint64 * 3
Symbol = c_uint64 * 3
SYMBOL_SIZE_INDEX = 2

# The type of the result, and then those of the arguments.
PROTOTYPES = {
    "dwfl_begin": (c_void_p, c_void_p),
    "dwfl_end": (None, c_void_p),
    "dwfl_errmsg": (c_char_p, c_int),
    "dwfl_linux_proc_report": (c_int, c_void_p, c_int),
    "dwfl_report_end": (c_int, c_void_p, c_void_p, c_void_p),
    "dwfl_linux_proc_attach": (c_int, c_void_p, c_int, c_bool),
    "dwfl_getthread_frames": (c_int, c_void_p, c_int, Callback, c_void_p),
    "dwfl_frame_pc": (c_bool, c_void_p, c_void_p, c_void_p),
    "dwfl_addrmodule": (c_void_p, c_void_p, c_uint64),
    "dwfl_module_info": (c_char_p, *[c_void_p] * 8),
    "dwfl_module_addrinfo": (c_char_p, c_void_p, c_uint64, *[c_void_p] * 5),
    "dwfl_module_build_id": (c_int, c_void_p, c_void_p, c_void_p),
    "dwfl_module_nextcu": (c_void_p, c_void_p, c_void_p, c_void_p),
    "dwarf_getfuncs": (c_ssize_t, c_void_p, Callback, c_void_p, c_ssize_t),
    "dwarf_haspc": (c_int, c_void_p, c_uint64),
    "dwarf_child": (c_int, c_void_p, c_void_p),
    "dwarf_siblingof": (c_int, c_void_p, c_void_p),
    "dwarf_tag": (c_int, c_void_p),
    "dwarf_attr_integrate": (c_void_p, c_void_p, c_int, c_void_p),
    "dwarf_formstring": (c_char_p, c_void_p),
    "dwarf_formudata": (c_int, c_void_p, c_void_p),
    "dwarf_getsrc_die": (c_void_p, c_void_p, c_uint64),
    "dwarf_linesrc": (c_char_p, c_void_p, c_void_p, c_void_p),
    "dwarf_lineno": (c_int, c_void_p, c_void_p),
    "dwarf_getsrcfiles": (c_int, c_void_p, c_void_p, c_void_p),
    "dwarf_filesrc": (c_char_p, c_void_p, c_uint64, c_void_p, c_void_p),
}


def _load_library() -> ctypes.CDLL | None:
    try:
        loaded = ctypes.CDLL(SONAME)
    except OSError:
        return None
    for name, (result_type, *argument_types) in PROTOTYPES.items():
        function = getattr(loaded, name)
        function.restype, function.argtypes = result_type, argument_types
    return loaded


# It is loaded on import, so that `harness/containers/portable_python.py` copies it for containers.
library = _load_library()
