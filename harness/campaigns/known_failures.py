"""The list of known failures, a TOML file that people read, edit and commit.

A failure that is known does not fail a campaign any more. One that is marked as fixed does, if it comes back.
"""

from __future__ import annotations

import datetime as dt
import re
from collections.abc import Iterator, Sequence
from difflib import get_close_matches
from hashlib import blake2b
from pathlib import Path
from typing import Literal

import msgspec

from splitbrain.harness.analysis.failure_signature import signature_matches
from splitbrain.harness.analysis.legacy import RECOVERY_STEPS, upgrade_signatures
from splitbrain.harness.reports import format_findings
from splitbrain.harness.reports.rule_descriptions import RULE_DESCRIPTIONS
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.files import write_atomically
from splitbrain.harness.util.text import format_toml_value

HEAD = """# Failures that are known, written by `splitbrain triage`. A campaign that finds only these does not fail.
# status = "fixed": it fails if one comes back. Remove an entry, and it is new again.
"""
Status = Literal["known", "fixed"]


class KnownFailure(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """One entry. The signatures decide what belongs to it; the rest is for people."""

    signature: str
    also: tuple[str, ...] = ()  # other ways in which it shows
    # If it was seen in builds with a planted bug alone: these. It is known in them only, and so is whatever else they do.
    planted: tuple[str, ...] = ()
    status: Status = "known"
    since: dt.date | None = None
    note: str = ""
    example: str = ""

    @property
    def signatures(self) -> set[str]:
        """All by which it is known, as they are written now."""
        return {*upgrade_signatures([self.signature, *self.also])}

    def replaces(self, other: KnownFailure) -> bool:
        """Whether both are about the same: a failure of a planted bug says nothing about that of other builds."""
        same_builds = set(self.planted) & set(other.planted) or not (self.planted or other.planted)
        return bool(self.signatures & other.signatures and same_builds)

    def beside(self, other: KnownFailure) -> KnownFailure | None:
        """What is left of this one where another takes the place of what both say."""
        if builds := tuple(each for each in self.planted if each not in other.planted):
            return msgspec.structs.replace(self, planted=builds)
        left = sorted(self.signatures - other.signatures)
        return msgspec.structs.replace(self, signature=left[0], also=tuple(left[1:])) if left else None


class _File(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    failure: tuple[KnownFailure, ...] = ()


def id_of(signature: str) -> str:
    """A short name for a group of failures, the same every night."""
    return blake2b(signature.encode(), digest_size=3).hexdigest()


def lookup_known_status(known: Sequence[KnownFailure], signature: str, build: str) -> Status | None:
    """What people have said of a failure of this build; None: nothing. All that a known planted bug does is known."""
    if any(each.status == "known" and build in each.planted for each in known):
        return "known"
    mine = [each for each in known if not each.planted or build in each.planted]
    said = {each.status for each in mine if any(signature_matches(entry, signature) for entry in each.signatures)}
    return "fixed" if "fixed" in said else "known" if said else None


def read_known_failures(path: Path) -> tuple[KnownFailure, ...]:
    """The entries; none if there is no such file. Raises `UsageError`."""
    try:
        found = msgspec.toml.decode(path.read_text(encoding="utf-8-sig"), type=_File)
    except FileNotFoundError:
        return ()
    except OSError as error:
        raise UsageError(f"cannot read the list of known failures {path}: {error.strerror}") from error
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise UsageError(f"{path} is not a list of known failures: {error}") from error
    return found.failure


def misspelt(known: Sequence[KnownFailure]) -> Iterator[str]:
    """What was perhaps meant by signatures that no failure has."""
    rules = {*format_findings.RULE_PHRASES, *RULE_DESCRIPTIONS}
    for each in sorted({signature for entry in known for signature in entry.signatures}):
        rule, _, part = each.rpartition(": ")[2].partition("/")
        name, names = (
            (part, {*format_findings.NODE_ROLE_PHRASES, *RECOVERY_STEPS})
            if rule in format_findings.RULE_PHRASES
            else (rule, rules)
        )
        near = get_close_matches(name, names, 1, 0.8) if name not in names else ()
        if near:
            yield f"no failure has the signature {each!r} in the list of known ones: did you mean {near[0]}?"


def write_known_failures(path: Path, failures: Sequence[KnownFailure]) -> None:
    """Adds entries at the end, and puts others in the place of those that they had; all else stays as people wrote it.

    Raises:
        UsageError: the file cannot be written.
    """
    read_known_failures(path)
    text = path.read_text(encoding="utf-8-sig") if path.exists() else HEAD
    for failure in failures:
        places = _places_of(text, failure)
        for start, end, old in reversed(places):
            first = failure if start == places[0][0] else None
            entries = [_entry(each) for each in (first, old.beside(failure)) if each is not None]
            text = text[:start] + "\n".join(entries).rstrip() + (text[end:] if entries else text[end:].lstrip("\n"))
        if not places:
            text = f"{text.rstrip()}\n\n{_entry(failure)}"
    try:
        msgspec.toml.decode(text, type=_File)
    except msgspec.DecodeError as error:
        raise UsageError(
            f"{path} has entries that are not written as [[failure]], and is left as it is: {error}"
        ) from error
    try:
        path.parent.mkdir(parents=True, exist_ok=True)
        write_atomically(path, text)
    except OSError as error:
        raise UsageError(f"cannot write the list of known failures {path}: {error.strerror}") from error


def _places_of(text: str, failure: KnownFailure) -> list[tuple[int, int, KnownFailure]]:
    """Where the entries begin and end that this one replaces, with them; comments behind one belong to the next."""
    places = []
    starts = [match.start() for match in re.finditer(r"(?m)^[ \t]*\[\[\s*failure\s*\]\]", text)]
    for start, end in zip(starts, [*starts[1:], len(text)], strict=False):
        try:
            (found,) = msgspec.toml.decode(text[start:end], type=_File).failure
        except (msgspec.DecodeError, ValueError):
            continue
        if failure.replaces(found):
            length = len(re.sub(r"(?:\n[ \t]*(?:#[^\n]*)?)+\Z", "", text[start:end]))
            places.append((start, start + length, found))
    return places


def _entry(failure: KnownFailure) -> str:
    lines = ["[[failure]]", f"signature = {format_toml_value(failure.signature)}"]
    for name in ("also", "planted"):
        if values := getattr(failure, name):
            lines.append(f"{name} = {format_toml_value(values)}")
    lines.append(f"status = {format_toml_value(failure.status)}")
    if failure.since is not None:
        lines.append(f"since = {failure.since.isoformat()}")
    lines += [
        f"{name} = {format_toml_value(value)}" for name in ("note", "example") if (value := getattr(failure, name))
    ]
    return "\n".join(lines) + "\n"
