"""Chooses which file of a node to damage, and at which position.

Files with similar names form a "kind", such as `wal/*.wal`. The kind that has been damaged least often is chosen first,
and then a random file of that kind. So a store's single metadata file is damaged as often as all its log files
together.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path, PurePosixPath
from random import Random

import msgspec

from splitbrain.harness.disk.data_folder_backup import DataFolderCopy
from splitbrain.harness.disk.file_damage import (
    DamageKind,
    FileDamage,
    count_nonzero_bytes,
    find_nonzero_byte_at_relative_position,
    has_nonzero_bytes,
    iter_changed_block_offsets,
    plan_bit_flip,
    plan_reverting_block_to_old_data,
    plan_truncation,
)
from splitbrain.harness.disk.path_patterns import replace_path_counters_with_wildcards

ANY_FILE = "**"
# Files with these suffixes are never damaged. They hold a store's configuration, cryptographic keys or code. Keeping
# those intact is the operator's job, so a store is not expected to survive damage to them.
SPARED_SUFFIXES = frozenset(
    {".cfg", ".cnf", ".conf", ".config", ".env", ".ini", ".properties", ".toml", ".yaml", ".yml"}
    | {".cookie", ".crt", ".pem", ".lock", ".pid", ".py", ".sh"}
)
# Some bit flips must stay away from the end of a file, where even a correct store may mistake them for an unfinished
# write and drop the data. Those flips go into the first half of a file that has at least this much data.
LARGE_FILE_BYTES = 4096
MAX_PLACE_BEFORE_TAIL = 0.5
BITS_PER_BYTE = 8


class DamageRequest(msgspec.Struct, frozen=True):
    """The parameters of a file corruption fault: which of a node's files to damage, where, and how."""

    kind: DamageKind
    # `file` says which files may be damaged. It is a glob such as `wal/*.wal`, and must match the end of a file's path.
    file: str
    # The position of the damage, from 0 (the start of the file's data) to 1 (the end).
    #
    # `OLD_BLOCK` damage reverts a block to its earlier content, so it needs a block that has changed. There, 0 selects
    # the first changed block, and 1 the last.
    place: float
    # `seed` determines the random choices, such as which file to damage and which bit to flip.
    seed: int


class ChosenDamage(msgspec.Struct, frozen=True):
    damage: FileDamage
    # The parameters that a replay needs to repeat this damage. They include the name pattern of the chosen file, such
    # as `wal/*.wal`.
    request: DamageRequest
    # True if a correct store could mistake the damage for a write that a crash interrupted. A bad checksum at the end
    # of a log, for example, looks the same in both cases.
    resembles_lost_write: bool
    # The name patterns, such as `wal/*.wal`, of all files that could have been chosen.
    candidate_kinds: tuple[str, ...]


def make_glob_pattern_for_file(path: Path, data_folder: Path) -> str:
    return replace_path_counters_with_wildcards(str(path.relative_to(data_folder)))


def group_damageable_files_by_name_pattern(
    paths: Iterable[Path], data_folder: Path, pattern: str
) -> dict[str, list[Path]]:
    """Returns the files that a corruption fault may damage, grouped by name patterns such as `wal/*.wal`.

    Only files that match the glob in `DamageRequest.file` are included.
    """
    paths_by_kind: dict[str, list[Path]] = defaultdict(list)
    for path in paths:
        if path.suffix not in SPARED_SUFFIXES and path.name not in SPARED_SUFFIXES:
            paths_by_kind[make_glob_pattern_for_file(path, data_folder)].append(path)
    if pattern in paths_by_kind:
        return {pattern: paths_by_kind[pattern]}
    matches = {
        kind: [path for path in group if PurePosixPath(path.relative_to(data_folder)).match(pattern)]
        for kind, group in paths_by_kind.items()
    }
    return {kind: group for kind, group in matches.items() if group}


class DamageChooser(msgspec.Struct, frozen=True):
    """Decides which file of a stopped node to damage, and where. It does not modify any file itself."""

    paths_by_kind: Mapping[str, list[Path]]
    # Maps a file name pattern, such as `wal/*.wal`, to how often such files have had this type of damage in all runs.
    # The least tested pattern is chosen first.
    tries_by_kind: Mapping[str, int]
    # An earlier copy of the data folder. It is needed only for damage that reverts a block to its old content.
    earlier_copy: DataFolderCopy | None

    def choose(self, request: DamageRequest) -> ChosenDamage | None:
        """Chooses a file, and decides where to damage it. Returns None if there is no file that can be damaged.

        Files without data cannot be damaged. A block can be reverted to its old content only in a file that has
        changed.
        """
        if request.kind is DamageKind.OLD_BLOCK:
            return self._choose_among(request, lambda path: bool(self._list_changed_blocks(path)))
        return self._choose_among(request, has_nonzero_bytes)

    def choose_flip_before_tail(self, request: DamageRequest) -> ChosenDamage | None:
        """Plans a bit flip in the first half of a large file. Returns None if all files are too small.

        The end of the file is avoided, because even a correct store may take a flip there for an unfinished write, and
        drop the data.
        """
        if request.place > MAX_PLACE_BEFORE_TAIL:
            request = msgspec.structs.replace(request, place=round(request.place - MAX_PLACE_BEFORE_TAIL, 3))
        return self._choose_among(request, _is_large)

    def _choose_among(self, request: DamageRequest, is_suitable: Callable[[Path], bool]) -> ChosenDamage | None:
        suitable_paths = {kind: list(filter(is_suitable, paths)) for kind, paths in self.paths_by_kind.items()}
        kinds = sorted(kind for kind, paths in suitable_paths.items() if paths)
        if not kinds:
            return None
        Random(request.seed).shuffle(kinds)  # noqa: S311 - not used for security
        kind = min(kinds, key=lambda kind: self.tries_by_kind.get(kind, 0))
        request = msgspec.structs.replace(request, file=kind)
        damage = self._plan_damage(suitable_paths[kind], request)
        is_flip_before_tail = (
            request.kind is DamageKind.BIT_FLIP and request.place <= MAX_PLACE_BEFORE_TAIL and _is_large(damage.path)
        )
        return ChosenDamage(damage, request, not is_flip_before_tail, tuple(sorted(kinds)))

    def _plan_damage(self, paths: list[Path], request: DamageRequest) -> FileDamage:
        # The file and the bit are chosen with a freshly seeded random generator. They therefore do not depend on any
        # earlier random choice, and a replay with the same seed picks the same ones.
        rng = Random(request.seed)  # noqa: S311 - not used for security
        path = paths[int(rng.random() * len(paths))]
        match request.kind:
            case DamageKind.BIT_FLIP:
                return plan_bit_flip(
                    path, find_nonzero_byte_at_relative_position(path, request.place), rng.randrange(BITS_PER_BYTE)
                )
            case DamageKind.TRUNCATION:
                return plan_truncation(path, find_nonzero_byte_at_relative_position(path, request.place))
            case DamageKind.OLD_BLOCK:
                assert self.earlier_copy is not None
                offsets = self._list_changed_blocks(path)
                offset = offsets[min(int(request.place * len(offsets)), len(offsets) - 1)]
                return plan_reverting_block_to_old_data(path, self.earlier_copy.path_of_copy(path), offset)

    def _list_changed_blocks(self, path: Path) -> list[int]:
        assert self.earlier_copy is not None
        return list(iter_changed_block_offsets(path, self.earlier_copy.path_of_copy(path)))


def _is_large(path: Path) -> bool:
    return count_nonzero_bytes(path) >= LARGE_FILE_BYTES
