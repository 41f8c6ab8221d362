"""Reads and updates the list of known failures, a TOML file that users also edit and commit.

A known failure no longer fails a campaign. A failure that is marked as fixed fails the campaign if it occurs again.
An entry, or *mark*, covers its signatures only under its conditions.
"""

from __future__ import annotations

import datetime as dt
import re
from collections import Counter
from collections.abc import Collection, Iterator, Sequence
from enum import StrEnum
from functools import cached_property
from hashlib import blake2b
from itertools import chain, repeat
from pathlib import Path

import msgspec
from msgspec.structs import replace

from splitbrain.harness.diagnosis.conditions import Condition, ConditionSet
from splitbrain.harness.diagnosis.earlier_formats import (
    MarkFormat,
    can_overrule_wider_marks,
    find_current_signatures,
    list_names_to_match,
    migrate_legacy_failure_signatures,
    select_earlier_classes,
)
from splitbrain.harness.diagnosis.failure import (
    Failure,
    Match,
    can_stem_from,
    list_other_forms,
    match_accepted,
    match_failure,
    needs_conditions,
)
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.files import write_atomically
from splitbrain.harness.util.text import format_toml_value
from splitbrain.harness.util.text_files import read_user_text, read_user_toml

KNOWN_FAILURES_HEADER = """\
# Known failures, written by `splitbrain triage`. A campaign that finds only these does not fail.
# With status = "fixed", a campaign fails if the failure comes back. Remove an entry to make its failure new again.
# An entry covers only runs with its nodes, settings, requests and faults. Remove one of these keys to widen it.
"""
NO_EVIDENCE = "none yet for further conditions"
STRING_OR_COMMENT = re.compile(
    r"""("{3}(?:\\.|[^\\])*?"{3}|'{3}.*?'{3}|"(?:\\.|[^"\\])*"|'[^']*'|#[^\n]*)""", re.DOTALL
)
ENTRY_START = re.compile(r"(?m)^(?=[ \t]*\[\[\s*failure\s*\]\])")


class TriageStatus(StrEnum):
    """Says whether the user has marked a failure as known or as fixed."""

    KNOWN = "known"
    FIXED = "fixed"


class UsualRate(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """See `rates.py`."""

    setup: str
    failed: int
    runs: int
    seconds: int  # of one run's load
    needs: ConditionSet = ConditionSet()  # Only runs with these conditions count.
    apart_from: str = ""  # a type of fault; if given, only strays count as failed
    without: ConditionSet = ConditionSet()  # Runs with all of these do not count.

    def __post_init__(self) -> None:
        if not 0 <= self.failed <= self.runs or self.seconds < 1:
            raise ValueError("a rate needs `failed` between 0 and `runs`, and positive `seconds`")

    def counts_run(self, conditions: ConditionSet) -> bool:
        return not self.needs.find_unmet(conditions) and (not self.without or bool(self.without.find_unmet(conditions)))


class KnownFailure(msgspec.Struct, frozen=True, forbid_unknown_fields=True, dict=True):
    """One `[[failure]]` entry in the file. The fields are in the order in which they are written."""

    signature: str
    also: tuple[str, ...] = ()  # The labels of other symptoms of the same failure.
    # Names builds of the store that contain a deliberately planted bug. The entry then covers every failure of those
    # builds, because they are meant to fail, and no failure of other builds.
    #
    # If no build is named, the entry covers the symptoms in `signature` and `also`, in every build.
    planted: tuple[str, ...] = ()
    status: TriageStatus = TriageStatus.KNOWN
    unexplained: bool = False  # It was made for an unexplained failure, and covers no violation.
    settings: tuple[str, ...] = ()
    any_value: tuple[str, ...] = ()  # the names of settings that were left out on purpose
    requests: tuple[str, ...] = ()
    faults: tuple[str, ...] = ()
    evidence: tuple[str, ...] = ()
    since: dt.date | None = None
    note: str = ""
    example: str = ""
    provisional: bool = False
    seen_with: ConditionSet = ConditionSet()  # what all marked sightings had in common
    checksum: str = ""  # shows whether a person has edited a provisional entry
    format: MarkFormat | None = None
    nodes: tuple[int, ...] = ()  # the sizes of cluster that it covers; all if empty
    rates: tuple[UsualRate, ...] = ()

    def __post_init__(self) -> None:
        for setting in self.settings:
            if setting.find("=") < 1:
                raise ValueError(f"expected NAME=VALUE in `settings`, got {setting!r}")

    @cached_property
    def signatures(self) -> set[str]:
        """Those of earlier releases are converted to the current format."""
        return set(migrate_legacy_failure_signatures([self.signature, *self.also]))

    @cached_property
    def own_signatures(self) -> set[str]:
        """Leaves out the other forms that a known entry lists as a precaution."""
        return self.signatures.difference(list_other_forms(self.signature) if self.status == TriageStatus.KNOWN else ())

    @property
    def effective_format(self) -> MarkFormat:
        """Earlier releases wrote no `format`, and knew no unexplained failures."""
        if self.unexplained:
            return MarkFormat.OWN_FRAMES
        return self.format or (MarkFormat.CONDITIONS if self.evidence else MarkFormat.PREFIXES)

    @property
    def knows_sites(self) -> bool:
        return self.effective_format >= MarkFormat.CRASH_SITES

    @property
    def is_prefix(self) -> bool:
        return self.effective_format is MarkFormat.PREFIXES

    @property
    def conditions(self) -> ConditionSet:
        return ConditionSet(self.settings, self.requests, self.faults)

    @property
    def open_conditions(self) -> frozenset[Condition]:
        """Returns the conditions that evidence may still add. A setting that had several values is not needed."""
        value_counts = Counter(setting.partition("=")[0] for setting in self.seen_with.settings)
        constant = tuple(setting for setting in self.seen_with.settings if value_counts[setting.partition("=")[0]] == 1)
        return replace(self.seen_with, settings=constant).expand() - self.conditions.expand()

    @property
    def is_provisional(self) -> bool:
        return self.provisional and self.checksum == self._compute_checksum()

    @property
    def awaits_evidence(self) -> bool:
        return self.is_provisional and NO_EVIDENCE in self.evidence

    @property
    def is_unconditional(self) -> bool:
        """Returns whether it should have conditions, but nobody has considered them, as in earlier releases."""
        return not (self.conditions or self.evidence or self.planted) and needs_conditions(self.signature)

    def with_conditions(self, conditions: ConditionSet, seen_with: ConditionSet | None = None) -> KnownFailure:
        """The result is provisional if `seen_with` leaves conditions open."""
        entry = replace(self, **msgspec.structs.asdict(conditions), seen_with=seen_with or ConditionSet())
        if entry.open_conditions:
            return replace(entry, provisional=True, checksum=KnownFailure._compute_checksum(entry))
        return replace(entry, provisional=False, seen_with=ConditionSet(), checksum="")

    def match(self, seen: Failure, build: str) -> Match:
        """Never returns `POSSIBLE`: a guess must not pass a night."""
        if self.planted and build not in self.planted:
            return Match.DIFFERENT
        # Entries of earlier releases have no precautions in `also`.
        names = self.signatures if can_stem_from(self.signature, seen) or self.is_prefix else self.own_signatures
        matches = {match for name in names for match in self._match_name(name, self.conditions, seen)}
        return next((match for match in (Match.SAME, Match.OUTSIDE) if match in matches), Match.DIFFERENT)

    def is_about(self, signature: str) -> bool:
        seen = Failure(signature, is_unexplained=self.unexplained)
        return any(Match.SAME in self._match_name(name, ConditionSet(), seen) for name in self.own_signatures)

    def allows_nodes(self, count: int) -> bool:
        return not (self.nodes and count) or count in self.nodes

    def allows_settings(self, fixed: tuple[str, ...]) -> bool:
        """Returns whether it can cover a run with these fixed settings."""
        unmet = {setting.partition("=")[0] for setting in self.conditions.find_unmet(ConditionSet(fixed)).settings}
        return unmet.isdisjoint(setting.partition("=")[0] for setting in fixed)

    def _match_name(self, name: str, conditions: ConditionSet, seen: Failure) -> list[Match]:
        own, is_fixed = Failure(name, conditions, is_unexplained=self.unexplained), self.status == TriageStatus.FIXED
        if self.knows_sites:
            former = seen.signature_in_1_2 if self.effective_format is MarkFormat.CRASH_SITES else ""
            signatures = filter(None, (seen.signature, seen.signature_in_1_3, former))
            return [match_accepted(own, replace(seen, signature=each), is_fixed=is_fixed) for each in signatures]
        names = {
            each
            for signature in filter(None, (seen.signature, seen.signature_in_1_3, seen.signature_in_1_2))
            for each in list_names_to_match(
                self.effective_format, name, signature, seen.former_signatures, is_fixed=is_fixed
            )
        }
        return [match_failure(own, Failure(each, seen.conditions)) for each in names]

    def _compute_checksum(self) -> str:
        return blake2b(msgspec.json.encode([self.signature, *self.conditions]), digest_size=4).hexdigest()


class _KnownFailuresFile(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    failure: tuple[KnownFailure, ...] = ()


def compute_failure_group_id(signature: str) -> str:
    """Returns the id that users type to refer to a group of failures.

    The id is a short hash of the failure's label (signature), so it is the same in every campaign.
    """
    return blake2b(signature.encode(), digest_size=3).hexdigest()


def find_deciding_entries(known: Sequence[KnownFailure], seen: Failure, build: str) -> list[KnownFailure]:
    """Returns the entries that cover a sighting. They have one status, since a fixed entry overrules a known one."""
    if planted := [entry for entry in known if entry.status == TriageStatus.KNOWN and build in entry.planted]:
        return planted
    covering = [entry for entry in known if entry.match(seen, build) is Match.SAME]
    can_overrule = can_overrule_wider_marks(seen.signature, [entry.effective_format for entry in covering])
    for name in seen.all_signatures:
        if can_overrule and any(entry.signature == name for entry in covering):
            covering = [entry for entry in covering if name in entry.signatures]
            break
    return [entry for entry in covering if entry.status == TriageStatus.FIXED] or covering


def add_current_signatures(
    known: Sequence[KnownFailure], renamed: Collection[tuple[str, str]]
) -> tuple[KnownFailure, ...]:
    """Extends the entries of earlier releases, unless the user has marked the failure again."""
    if not renamed:
        return tuple(known)
    listed = {name for entry in known if not entry.planted for name in entry.signatures}
    extended = []
    for entry in known:
        signatures = set() if entry.knows_sites else entry.signatures
        added = find_current_signatures(signatures, renamed) - listed
        extended.append(replace(entry, also=(*entry.also, *sorted(added))))
    return tuple(extended)


def find_entries_with_earlier_class(known: Sequence[KnownFailure], signature: str) -> list[str]:
    """Returns the known signatures that an earlier release may have given to this failure. They do not cover it."""
    listed = {
        name
        for entry in known
        if entry.status == TriageStatus.KNOWN and not entry.planted and entry.is_prefix
        for name in entry.signatures
    }
    return select_earlier_classes(listed, signature)


def read_known_failures(path: Path) -> tuple[KnownFailure, ...]:
    """Reads the file of known failures. A missing file is treated as empty.

    Raises `UsageError` if the file is unreadable or invalid.
    """
    try:
        return read_user_toml(path, _KnownFailuresFile).failure
    except FileNotFoundError:
        return ()
    except OSError as error:
        raise UsageError(f"cannot read the list of known failures {path}: {error.strerror}") from error
    except (msgspec.DecodeError, RecursionError) as error:
        rule = (
            f"this version reads the formats 1 to {max(MarkFormat)}"
            if ".format`" in str(error)
            else 'the status must be "known" or "fixed"'
        )
        problem = str(error).replace("Invalid enum value", f"{rule}, not")
        problem = re.sub(r" - at `\$\.failure\[(\d+)\]\.?(.*)`", _describe_position, problem)
        raise UsageError(f"{path} is not a list of known failures: {problem}") from error


def _describe_position(match: re.Match[str]) -> str:
    key = f"`{match[2]}` of " if match[2] else ""
    return f" (in {key}entry {int(match[1]) + 1})"


def write_known_failures(path: Path, failures: Sequence[KnownFailure | None]) -> None:
    """Replaces the file's entries one by one, and appends the rest. None removes an entry.

    The user's comments are preserved, and so is the formatting of unchanged entries.

    Raises:
        UsageError: The existing file is invalid, or the file cannot be written.
    """
    existing = read_known_failures(path)
    text, *blocks = ENTRY_START.split(read_user_text(path) if path.exists() else KNOWN_FAILURES_HEADER)
    if len(blocks) != len(existing) or re.search(r"(?m)^\s*failure\s*=", text):
        raise UsageError(f"{path} has entries that are not written as [[failure]], and is left as it is")
    for block, old, new in zip(blocks, existing, chain(failures, repeat(None)), strict=False):
        text += block if new == old else _rewrite_entry(block, new)
    for added in filter(None, failures[len(existing) :]):
        text = f"{text.rstrip()}\n\n{_format_toml_entry(added)}\n"
    try:
        path.parent.mkdir(parents=True, exist_ok=True)
        write_atomically(path, text)
    except OSError as error:
        raise UsageError(f"cannot write the list of known failures {path}: {error.strerror}") from error


def _rewrite_entry(block: str, failure: KnownFailure | None) -> str:
    # Comment lines after an entry describe the next entry, so they are not part of this one.
    own_text = re.sub(r"(?:\n[ \t]*(?:#[^\n]*)?)+\Z", "", block)
    following_text = block.removeprefix(own_text)
    if failure is None:
        return following_text.lstrip("\n")
    comments = [f"{token}\n" for token in STRING_OR_COMMENT.findall(own_text) if token.startswith("#")]
    return "".join(comments) + _format_toml_entry(failure) + following_text


def _format_toml_entry(failure: KnownFailure) -> str:
    return "\n".join(["[[failure]]", *_format_toml_fields(failure)])


def _format_toml_fields(record: msgspec.Struct, prefix: str = "") -> Iterator[str]:
    for key, value in msgspec.structs.asdict(record).items():
        if isinstance(value, ConditionSet):
            yield from _format_toml_fields(value, f"{key}.")
        elif value and key == "rates":
            yield from ("rates = [", *(f"  {{ {', '.join(_format_toml_fields(rate))} }}," for rate in value), "]")
        elif value or key in {"signature", "failed"}:
            yield f"{prefix}{key} = {value if isinstance(value, dt.date) else format_toml_value(value)}"
