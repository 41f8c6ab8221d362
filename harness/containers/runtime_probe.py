"""Imports modules, and prints as JSON which files this Python has loaded for them. `portable_python.py` runs this.

python -I -S runtime_probe.py FOLDER MODULE...
"""

import ctypes
import json
import os
import sys

AT_BASE = 7  # This entry of the auxiliary vector is the address of the dynamic loader; see getauxval(3).


class DlPhdrInfo(ctypes.Structure):
    """Mirrors the first fields of `struct dl_phdr_info`; see dl_iterate_phdr(3)."""

    _fields_ = (("dlpi_addr", ctypes.c_size_t), ("dlpi_name", ctypes.c_char_p))


def list_shared_objects(libc: ctypes.CDLL) -> dict[int, str]:
    """Maps the load address of each loaded shared library to its path.

    This uses dl_iterate_phdr(3), because it returns the names that the dynamic loader searches for, such as
    `libz.so.1`. /proc/self/maps would show the targets of those symbolic links instead.
    """
    paths_by_address = {}

    def add_object(info: "ctypes._Pointer[DlPhdrInfo]", _size: int, _data: int) -> int:
        paths_by_address[info.contents.dlpi_addr] = os.fsdecode(info.contents.dlpi_name or b"")
        return 0

    callback_type = ctypes.CFUNCTYPE(ctypes.c_int, ctypes.POINTER(DlPhdrInfo), ctypes.c_size_t, ctypes.c_void_p)
    libc.dl_iterate_phdr(callback_type(add_object), None)
    # The program itself and the vDSO have no path.
    return {address: path for address, path in paths_by_address.items() if "/" in path}


def main(folder: str, *module_names: str) -> None:
    sys.path.insert(0, folder)
    for name in module_names:
        __import__(name)
    # `os.execvpe` imports a module on its first use. This call triggers the same import now, so that the module is
    # listed among the loaded files.
    os.get_exec_path()
    files_by_module = {}
    for name, module in sys.modules.items():
        # Aliases are skipped. For example, `os.path` is only another name for `posixpath`.
        spec = getattr(module, "__spec__", None)
        if spec and spec.has_location and spec.name == name:
            files_by_module[name] = spec.origin
    libc = ctypes.CDLL(None)
    libc.getauxval.restype = ctypes.c_ulong
    shared_objects = list_shared_objects(libc)
    loader = shared_objects.pop(libc.getauxval(AT_BASE), None)
    if loader is None:
        sys.exit("its dynamic loader was not found")
    libraries = [path for path in shared_objects.values() if path not in files_by_module.values()]
    json.dump({"loader": loader, "libraries": libraries, "files_by_module": files_by_module}, sys.stdout)


if __name__ == "__main__":
    main(*sys.argv[1:])
