"""Writes tar archives whose bytes depend only on their content, so that the container engine can cache their layers."""

from __future__ import annotations

import io
import tarfile
from pathlib import Path
from typing import IO

FIXED_MTIME_SECONDS = 1_700_000_000


class ReproducibleTar:
    """Writes a tar archive with fixed times and owners. If a path is added twice, only the first member is kept."""

    def __init__(self, file: IO[bytes]) -> None:
        self._tar = tarfile.open(fileobj=file, mode="w", format=tarfile.PAX_FORMAT)  # noqa: SIM115 - See `close`.
        self.member_names: set[str] = set()

    def add_member(self, member: tarfile.TarInfo, content: IO[bytes] | None = None) -> None:
        if member.name not in self.member_names:
            self.member_names.add(member.name)
            self._tar.addfile(_normalize_time_and_owner(member), content)

    def add_local_folder(self, folder: Path, name: str) -> None:
        """Adds a folder of this machine with all its content, under the given name."""
        self._tar.add(folder, arcname=name, filter=_normalize_time_and_owner)

    def add_directory(self, name: str, mode: int = 0o755) -> None:
        member = tarfile.TarInfo(name)
        member.type = tarfile.DIRTYPE
        member.mode = mode
        self.add_member(member)

    def add_symlink(self, name: str, target: str) -> None:
        member = tarfile.TarInfo(name)
        member.type = tarfile.SYMTYPE
        member.linkname = target
        self.add_member(member)

    def add_file(self, name: str, content: bytes) -> None:
        member = tarfile.TarInfo(name)
        member.size = len(content)
        self.add_member(member, io.BytesIO(content))

    def close(self) -> None:
        self._tar.close()


def _normalize_time_and_owner(member: tarfile.TarInfo) -> tarfile.TarInfo:
    member.uid = member.gid = 0
    member.uname = member.gname = ""
    member.mtime = FIXED_MTIME_SECONDS
    member.pax_headers = {}
    return member
