"""Copies the host's Python into a folder from which it can run in any container, even an empty one.

The folder holds the interpreter, the dynamic loader, the shared libraries, and only the Python modules that are needed.
The copied loader starts the interpreter, so it does not matter which C library the image has, if any.
"""

from __future__ import annotations

import hashlib
import py_compile
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path
from types import ModuleType

import msgspec

from splitbrain.harness.cache_directory import cache_folder
from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.stacks import libdw

# The copy keeps the usual layout with `bin` and `lib`, because some Python builds find their libraries through
# `$ORIGIN/../lib`.
INTERPRETER = "bin/python"
LOADER = "lib/ld.so"
LIBRARIES = "lib"
MODULES = "modules"
PROBE_TIMEOUT_SECONDS = 60
PROBE_SCRIPT = Path(__file__).with_name("runtime_probe.py")


class LoadedFiles(msgspec.Struct, frozen=True):
    """Holds the output of `runtime_probe.py`."""

    loader: str
    libraries: list[str]
    files_by_module: dict[str, str]


def portable_python_command(folder: str, main_module: ModuleType) -> tuple[str, ...]:
    """Returns the command that runs a module with the Python that `copy_host_python_for_containers` has copied."""
    loader = (f"{folder}/{LOADER}", "--library-path", f"{folder}/{LIBRARIES}")
    # UTF-8 mode is turned on, so that Python does not need a codec for the image's locale.
    python = (f"{folder}/{INTERPRETER}", "-I", "-S", "-X", "utf8")
    # The module is run by its file path. The options -m and -c would import more modules, which this minimal copy of
    # Python may not have.
    return (*loader, *python, f"{folder}/{MODULES}/{main_module.__name__.replace('.', '/')}.pyc")


def copy_host_python_for_containers(modules: Sequence[ModuleType]) -> Path:
    """Returns a cached folder with a minimal copy of Python that can import `modules`.

    These modules may import only each other and the standard library.

    Raises `ClusterError` if the copy fails.
    """
    # A copy from before the installation of elfutils lacks that library.
    digest = hashlib.sha256(f"{Path(sys.executable).resolve()} {sys.version} {bool(libdw.library)}".encode())
    for source in (Path(__file__), PROBE_SCRIPT, *map(_source_of_module, modules)):
        digest.update(source.read_bytes())
    folder = cache_folder() / "portable-python" / digest.hexdigest()[:12]
    if folder.is_dir():
        return folder
    try:
        folder.parent.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(prefix="incomplete-", dir=folder.parent) as work_folder:
            _copy_python(modules, Path(work_folder) / "python", Path(work_folder) / "sources")
            (Path(work_folder) / "python").rename(folder)
    except (OSError, subprocess.TimeoutExpired) as error:
        # Another node or run may have created the same folder in the meantime. The rename then fails, but that folder
        # can be used.
        if not folder.is_dir():
            raise ClusterError(f"Python could not be copied to {folder} for the containers: {error}") from error
    return folder


def _source_of_module(module: ModuleType) -> Path:
    assert module.__file__ is not None, "built-in modules need no copy"
    return Path(module.__file__)


def _copy_python(modules: Sequence[ModuleType], folder: Path, sources_folder: Path) -> None:
    # The packages' `__init__.py` files are not copied, so that importing these modules pulls in no other modules.
    for module in modules:
        _copy_file(_source_of_module(module), sources_folder / f"{module.__name__.replace('.', '/')}.py")
    loaded = _list_loaded_files(modules, sources_folder)
    _copy_file(Path(sys.executable), folder / INTERPRETER)
    _copy_file(Path(loaded.loader), folder / LOADER)
    for library in map(Path, loaded.libraries):
        _copy_file(library, folder / LIBRARIES / library.name)
    for name, file in loaded.files_by_module.items():
        _copy_module(name, Path(file), folder / MODULES)
    # A `._pth` file sets `sys.path`, so that Python does not search for its standard library. See "The initialization
    # of the sys.path module search path" in Python's manual.
    (folder / f"{INTERPRETER}._pth").write_text(f"../{MODULES}\n", encoding="ascii")
    # All users get access to the files, regardless of the umask, because a container may run as any user.
    for path in (folder, *folder.rglob("*")):
        path.chmod(0o755)


def _list_loaded_files(modules: Sequence[ModuleType], sources_folder: Path) -> LoadedFiles:
    python = (sys.executable, "-I", "-S", "-B", "-X", "utf8", "-X", "frozen_modules=off")
    command = [*python, str(PROBE_SCRIPT), str(sources_folder), *(module.__name__ for module in modules)]
    result = subprocess.run(command, capture_output=True, check=False, timeout=PROBE_TIMEOUT_SECONDS)
    if result.returncode != 0:
        reason = result.stderr.decode(errors="replace").strip().rpartition("\n")[2]
        raise ClusterError(f"{sys.executable} cannot start nodes in containers: {reason}; use another Python")
    return msgspec.json.decode(result.stdout, type=LoadedFiles)


def _copy_module(name: str, file: Path, modules_folder: Path) -> None:
    *packages, last_name = name.split(".")
    if file.stem == "__init__":
        packages.append(last_name)
    target = modules_folder.joinpath(*packages, file.name)
    if file.suffix == ".py":
        # The module is compiled now, because containers cannot write .pyc files to this read-only folder. They would
        # otherwise compile the source at every start.
        py_compile.compile(str(file), str(target.with_suffix(".pyc")), dfile=name, doraise=True, optimize=0)
    else:
        _copy_file(file, target)


def _copy_file(source: Path, target: Path) -> None:
    target.parent.mkdir(parents=True, exist_ok=True)
    shutil.copyfile(source, target)
