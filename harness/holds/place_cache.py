"""Lists the places of a program, and caches them, because scanning a large store takes seconds."""

import contextlib
import hashlib
import platform
from pathlib import Path
from typing import BinaryIO

import msgspec

from splitbrain.harness.cache_directory import cache_folder
from splitbrain.harness.holds.places import Place, UnsupportedProgramError
from splitbrain.harness.util.files import write_atomically

_MAX_CACHED_PROGRAMS = 20
_SCANNER_FILES = ("elf_image.py", "go_table.py", "place_scanner.py", "places.py", "scope.py")


def list_places(program: Path) -> dict[int, Place]:
    """Returns a program's places by their offset in its file. Raises `UnsupportedProgramError` or `OSError`.

    `program` may be /proc/PID/exe. Instances of a generic function can have equal places at different offsets.
    """
    if (platform.system(), platform.machine()) != ("Linux", "x86_64"):
        raise UnsupportedProgramError("holds need Linux on an x86-64 processor")
    with program.open("rb") as file:
        entry = cache_folder() / "places" / f"{_compute_key(file)}.json"
        with contextlib.suppress(OSError, ValueError):
            return msgspec.json.decode(entry.read_bytes(), type=dict[int, Place])
        # Its decoder is not installed on other processors.
        from splitbrain.harness.holds.place_scanner import scan_program

        places = scan_program(file)
    with contextlib.suppress(OSError):
        _store(entry, places)
    return places


def _compute_key(program: BinaryIO) -> str:
    """Hashes the content: builds can agree in path, size and time, and another build's offsets would corrupt a node."""
    digest = hashlib.sha256()
    while chunk := program.read(1 << 20):
        digest.update(chunk)
    for name in _SCANNER_FILES:
        digest.update(Path(__file__).with_name(name).read_bytes())
    return digest.hexdigest()


def _store(entry: Path, places: dict[int, Place]) -> None:
    entry.parent.mkdir(parents=True, exist_ok=True)
    write_atomically(entry, msgspec.json.encode(places).decode())
    entries = sorted(entry.parent.glob("*.json"), key=lambda path: path.stat().st_mtime)
    for old in entries[:-_MAX_CACHED_PROGRAMS]:
        old.unlink()
