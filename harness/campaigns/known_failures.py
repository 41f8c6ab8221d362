"""Reads and updates the list of known failures, a TOML file that users also edit and commit.

A known failure no longer fails a campaign. A failure that is marked as fixed fails the campaign if it occurs again.
"""

from __future__ import annotations

import datetime as dt
import re
from collections.abc import Collection, Iterator, Sequence
from difflib import get_close_matches
from enum import StrEnum
from hashlib import blake2b
from pathlib import Path

import msgspec
from msgspec.structs import replace

from splitbrain.checker import rules
from splitbrain.harness.analysis.legacy_results import RECOVERY_STEPS, migrate_legacy_failure_signatures
from splitbrain.harness.diagnosis.findings import MISSED_UPDATE
from splitbrain.harness.diagnosis.signatures import AFTER_CRASH, matches_known_failure_entry
from splitbrain.harness.reports.text.findings import NODE_ROLE_PHRASES, RULE_PHRASES
from splitbrain.harness.reports.text.rules import RULE_DESCRIPTIONS
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.files import write_atomically
from splitbrain.harness.util.text import format_toml_value
from splitbrain.harness.util.text_files import read_user_text

KNOWN_FAILURES_HEADER = """\
# Known failures, written by `splitbrain triage`. A campaign that finds only these does not fail.
# With status = "fixed", a campaign fails if the failure comes back. Remove an entry to make its failure new again.
"""
_FIRST_SYMPTOMS = (
    *(rules.STALE, rules.STALE_VALUE, rules.REPLACED_TWICE, rules.NO_ORDER, rules.WRONG_SUM),
    *(MISSED_UPDATE, "incompatible-order"),
)
EARLIER_RULES = {
    rules.LOST: (*_FIRST_SYMPTOMS, rules.DIVERGED),
    rules.DIVERGED: (*_FIRST_SYMPTOMS, rules.LOST),
    rules.VANISHED: (*_FIRST_SYMPTOMS, rules.DIVERGED),
    rules.STALE_OR_LOST: (rules.STALE, rules.STALE_VALUE, rules.LOST),
    rules.STALE: (rules.LOST, rules.STALE_VALUE, rules.STALE),  # The role may have been another one.
}
"""What an anomaly could be called in releases that named it after its first wrong response."""


class TriageStatus(StrEnum):
    """Says whether the user has marked a failure as known or as fixed."""

    KNOWN = "known"
    FIXED = "fixed"


class KnownFailure(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """One `[[failure]]` entry in the file of known failures. `since`, `note` and `example` are only informational."""

    signature: str
    also: tuple[str, ...] = ()  # The labels of other symptoms of the same failure.
    # Names builds of the store that contain a deliberately planted bug. The entry then covers every failure of those
    # builds, because they are meant to fail, and no failure of other builds.
    #
    # If no build is named, the entry covers the symptoms in `signature` and `also`, in every build.
    planted: tuple[str, ...] = ()
    status: TriageStatus = TriageStatus.KNOWN
    since: dt.date | None = None
    note: str = ""
    example: str = ""

    @property
    def signatures(self) -> set[str]:
        """Returns the labels of all symptoms of this known failure, such as `stale-read/follower`.

        Labels from older releases are converted to the current format.
        """
        return set(migrate_legacy_failure_signatures([self.signature, *self.also]))

    def overlaps_with(self, other: KnownFailure) -> bool:
        """Returns whether two entries in the list of known failures describe the same failure.

        They do if they have a signature (a label of a symptom) in common. If either entry applies only to certain
        builds, they must have one of those builds in common too.
        """
        if (self.planted or other.planted) and not set(self.planted) & set(other.planted):
            return False
        return bool(self.signatures & other.signatures)

    def subtract_entry(self, other: KnownFailure) -> KnownFailure | None:
        """Returns the part of this known-failure entry that `other` does not cover, or None if nothing is left.

        An entry lists symptoms, and may be limited to certain builds of the store. Builds are subtracted first: an
        entry for builds X and Y, minus one for X, leaves Y with all its symptoms. If that leaves no build, symptoms are
        subtracted instead: A and B, minus A, leaves B.
        """
        if remaining_builds := tuple(build for build in self.planted if build not in other.planted):
            return replace(self, planted=remaining_builds)
        if remaining_signatures := sorted(self.signatures - other.signatures):
            return replace(self, signature=remaining_signatures[0], also=tuple(remaining_signatures[1:]))
        return None


class _KnownFailuresFile(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    failure: tuple[KnownFailure, ...] = ()


def compute_failure_group_id(signature: str) -> str:
    """Returns the id that users type to refer to a group of failures.

    The id is a short hash of the failure's label (signature), so it is the same in every campaign.
    """
    return blake2b(signature.encode(), digest_size=3).hexdigest()


def lookup_failure_triage_status(known: Sequence[KnownFailure], signature: str, build: str) -> TriageStatus | None:
    """Returns whether the user has marked a failure as known or as fixed, or None if it is not listed.

    If a build with a planted bug is listed as known, all failures of that build count as known.
    """
    if any(entry.status == TriageStatus.KNOWN and build in entry.planted for entry in known):
        return TriageStatus.KNOWN
    matching = [
        entry
        for entry in known
        if (not entry.planted or build in entry.planted)
        and any(matches_known_failure_entry(pattern, signature) for pattern in entry.signatures)
    ]
    if signature.endswith(f"/{AFTER_CRASH}"):  # Its own entry overrules the one for all losses.
        matching = [entry for entry in matching if signature in entry.signatures] or matching
    statuses = {entry.status for entry in matching}
    if TriageStatus.FIXED in statuses:
        return TriageStatus.FIXED
    return TriageStatus.KNOWN if statuses else None


def add_current_signatures(
    known: Sequence[KnownFailure], renamed: Collection[tuple[str, str]]
) -> tuple[KnownFailure, ...]:
    """Extends the entries of earlier releases, unless the user has marked the failure again.

    `renamed` has pairs of an earlier and a current signature. The file alone cannot be converted: an error that was cut
    short does not say how it went on.
    """
    if not renamed:
        return tuple(known)
    listed = {name for entry in known if not entry.planted for name in entry.signatures}
    extended = []
    for entry in known:
        signatures = entry.signatures
        added = {current for earlier, current in renamed if earlier in signatures} - listed
        extended.append(replace(entry, also=(*entry.also, *sorted(added))))
    return tuple(extended)


def find_entries_with_earlier_class(known: Sequence[KnownFailure], signature: str) -> list[str]:
    """Returns the known signatures that an earlier release may have given to this failure. They do not cover it."""
    store, colon, rule = signature.partition("/")[0].rpartition(": ")
    earlier_names = [f"{store}{colon}{earlier}" for earlier in EARLIER_RULES.get(rule, ())]
    listed = {
        name for entry in known if entry.status == TriageStatus.KNOWN and not entry.planted for name in entry.signatures
    }
    return sorted(name for name in listed if name.partition("/")[0] in earlier_names)


def read_known_failures(path: Path) -> tuple[KnownFailure, ...]:
    """Reads the file of known failures. A missing file is treated as empty.

    Raises `UsageError` if the file is unreadable or invalid.
    """
    try:
        return msgspec.toml.decode(read_user_text(path), type=_KnownFailuresFile).failure
    except FileNotFoundError:
        return ()
    except OSError as error:
        raise UsageError(f"cannot read the list of known failures {path}: {error.strerror}") from error
    except (msgspec.DecodeError, RecursionError) as error:
        raise UsageError(f"{path} is not a list of known failures: {error}") from error


def find_typos_in_known_failures(known: Sequence[KnownFailure]) -> Iterator[str]:
    """Yields a warning for each likely typo in the list of known failures, such as a misspelled rule or node role."""
    for signature in sorted({signature for entry in known for signature in entry.signatures}):
        rule, _, role = signature.rpartition(": ")[2].partition("/")
        if rule in RULE_PHRASES:
            name, valid_names = role, {*NODE_ROLE_PHRASES, *RECOVERY_STEPS}
        else:
            name, valid_names = rule, {*RULE_PHRASES, *RULE_DESCRIPTIONS}
        if name not in valid_names and (matches := get_close_matches(name, valid_names, n=1, cutoff=0.8)):
            yield f"no failure has the signature {signature!r} in the list of known ones: did you mean {matches[0]}?"


def write_known_failures(path: Path, failures: Sequence[KnownFailure]) -> None:
    """Adds or replaces entries in the file, and preserves the user's comments and formatting everywhere else.

    Raises:
        UsageError: The existing file is invalid, or the file cannot be written.
    """
    # Reading the file first ensures that an invalid file is reported, and not overwritten.
    read_known_failures(path)
    text = read_user_text(path) if path.exists() else KNOWN_FAILURES_HEADER
    for failure in failures:
        text = _insert_or_replace_entry(text, failure)
    try:
        msgspec.toml.decode(text, type=_KnownFailuresFile)
    except msgspec.DecodeError as error:
        raise UsageError(
            f"{path} has entries that are not written as [[failure]], and is left as it is: {error}"
        ) from error
    try:
        path.parent.mkdir(parents=True, exist_ok=True)
        write_atomically(path, text)
    except OSError as error:
        raise UsageError(f"cannot write the list of known failures {path}: {error.strerror}") from error


def _insert_or_replace_entry(text: str, failure: KnownFailure) -> str:
    """Returns the text of the file of known failures, with the entry `failure` added.

    The new entry takes the place of any old entries for the same failure, or is appended if there are none. An old
    entry may be replaced only in part. For example, if it lists the symptoms A and B, and the new entry lists only A,
    it stays in the file with B.
    """
    overlapping = _locate_overlapping_entries(text, failure)
    if not overlapping:
        return f"{text.rstrip()}\n\n{_format_toml_entry(failure)}"
    first_start = overlapping[0][0]
    # The entries are replaced from last to first, so that an edit does not shift the entries that are still to be
    # edited.
    for start, end, old_entry in reversed(overlapping):
        entries = [failure] if start == first_start else []
        if remainder := old_entry.subtract_entry(failure):
            entries.append(remainder)
        following_text = text[end:] if entries else text[end:].lstrip("\n")
        text = text[:start] + "\n".join(map(_format_toml_entry, entries)).rstrip() + following_text
    return text


def _locate_overlapping_entries(text: str, failure: KnownFailure) -> list[tuple[int, int, KnownFailure]]:
    """Finds the entries in the TOML text that describe the same failure as `failure`, so that they can be replaced.

    Returns the start offset, the end offset and the parsed contents of each such entry.
    """
    overlapping = []
    starts = [match.start() for match in re.finditer(r"(?m)^[ \t]*\[\[\s*failure\s*\]\]", text)]
    for start, end in zip(starts, [*starts[1:], len(text)], strict=False):
        try:
            (entry,) = msgspec.toml.decode(text[start:end], type=_KnownFailuresFile).failure
        except (msgspec.DecodeError, ValueError):
            continue
        if failure.overlaps_with(entry):
            # Comment lines after an entry describe the next entry, so they are not part of this one.
            without_trailing_comments = re.sub(r"(?:\n[ \t]*(?:#[^\n]*)?)+\Z", "", text[start:end])
            overlapping.append((start, start + len(without_trailing_comments), entry))
    return overlapping


def _format_toml_entry(failure: KnownFailure) -> str:
    lines = ["[[failure]]", f"signature = {format_toml_value(failure.signature)}"]
    if failure.also:
        lines.append(f"also = {format_toml_value(failure.also)}")
    if failure.planted:
        lines.append(f"planted = {format_toml_value(failure.planted)}")
    lines.append(f"status = {format_toml_value(str(failure.status))}")
    if failure.since is not None:
        lines.append(f"since = {failure.since.isoformat()}")
    if failure.note:
        lines.append(f"note = {format_toml_value(failure.note)}")
    if failure.example:
        lines.append(f"example = {format_toml_value(failure.example)}")
    return "\n".join(lines) + "\n"
