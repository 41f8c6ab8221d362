"""Overwrites known secrets with asterisks in what adapters and nodes have written.

Mask text only after it has been judged: a password may be a word that a verdict depends on.

The length stays the same, because the harness keeps offsets into logs.

A weak secret, such as `postgres` or `1234`, also occurs by chance. It is masked only as a whole word. In binary files
and JSON lines, a short one or a number is left alone, and in the events that Splitbrain reads, any weak one.
"""

from __future__ import annotations

import base64
import functools
import itertools
import json
import logging
import math
import mmap
import os
import re
import shlex
import shutil
from collections.abc import Iterable
from pathlib import Path
from typing import Any
from urllib.parse import quote, quote_plus, unquote

from splitbrain.harness.util.secrets.detection import WEAK_SECRET, find_secrets
from splitbrain.harness.util.secrets.references import VARIABLE_PREFIX, list_known_secrets

MIN_MASKED_LENGTH = 4
MIN_CUT_LENGTH = 8
MIN_ENCODED_LENGTH = 7  # Shorter Base64 occurs by chance.
RARE_WORD = re.compile(r"[A-Za-z]{9,}")  # unlike `postgres`, `password` or `snapshot`
EVENTS_FILE_NAME = "events.jsonl"
RUN_FOLDER_NAME = re.compile(r"\d{8}T\d{6}\.\d{3}Z-[\w.-]+")
TEXT_SNIFF_BYTES = 4096
WORD_START = r"(?:(?<![A-Za-z0-9])|(?<=[\[;]\dm)|(?<=[\[;]\d\dm))"  # also after a colour code

logger = logging.getLogger("splitbrain")


def mask_secrets(text: str) -> str:
    return _overwrite(text, list_known_secrets(), "*")


def mask_strong_secrets(text: str) -> str:
    return _overwrite(text, _drop_weak_secrets(list_known_secrets()), "*")


def mask_secrets_for_signature(text: str) -> str:
    """Overwrites secrets with digits, which a signature ignores.

    A weak secret is taken for an ordinary word, unless the text presents it as a password.
    """
    secrets = list_known_secrets()
    if not secrets:
        return text
    presented = {text[start:end].strip("\"'`.,;:)") for start, end in find_secrets("", text)}
    return _overwrite(text, _drop_weak_secrets(secrets) | (secrets & presented), "0")


def mask_secrets_in_run_names(text: str) -> str:
    """Releases up to 1.0.0 put secrets into the name of a run's folder, with dashes for their punctuation."""
    secrets = frozenset(re.sub(r"[^A-Za-z0-9._-]+", "-", secret).strip("-") for secret in list_known_secrets())
    return RUN_FOLDER_NAME.sub(
        lambda name: name[0] if VARIABLE_PREFIX in name[0] else _overwrite(name[0], secrets, "*"), text
    )


def mask_secrets_in_data(data: Any) -> Any:
    """Masks the strings in nested lists and in the values of dicts."""
    return _overwrite_in_data(data, list_known_secrets())


def mask_secrets_in_files(paths: Iterable[Path]) -> list[Path]:
    """Masks the regular files among `paths`, which no process may still be writing. Returns those that have changed."""
    secrets = list_known_secrets()
    if not secrets:
        return []
    changed = []
    for path in paths:
        try:
            if path.is_file() and not path.is_symlink() and path.stat().st_size and _mask_file(path, secrets):
                changed.append(path)
        except OSError as error:
            logger.warning("%s may still contain a secret: %s", path, error.strerror)
    return changed


def _drop_weak_secrets(secrets: frozenset[str]) -> frozenset[str]:
    return frozenset(secret for secret in secrets if not WEAK_SECRET.fullmatch(secret))


def _overwrite(text: str, secrets: frozenset[str], filler: str) -> str:
    if pattern := _build_pattern(secrets):
        text = re.sub(pattern, lambda match: filler * len(match[0]), text)
    for secret in secrets:
        # A long message may have been cut off within a secret.
        start = text.rfind(secret[:MIN_CUT_LENGTH])
        rest = text[start:].rstrip(". ")
        if len(secret) > MIN_CUT_LENGTH and start >= 0 and secret.startswith(rest) and not WEAK_SECRET.fullmatch(rest):
            text = text[:start].ljust(len(text), filler)
    return text


def _overwrite_in_data(data: Any, secrets: frozenset[str]) -> Any:
    if isinstance(data, str):
        return _overwrite(data, secrets, "*")
    if isinstance(data, list | tuple):
        return [_overwrite_in_data(each, secrets) for each in data]
    if isinstance(data, dict):
        return {key: _overwrite_in_data(value, secrets) for key, value in data.items()}
    return data


def _mask_file(path: Path, secrets: frozenset[str]) -> bool:
    with path.open("rb") as file, mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as content:
        if path.suffix == ".jsonl" or b"\0" in content[:TEXT_SNIFF_BYTES]:
            words = () if path.name == EVENTS_FILE_NAME else filter(RARE_WORD.fullmatch, secrets)
            secrets = _drop_weak_secrets(secrets).union(words)
        # A search for plain bytes is many times faster than one for a pattern.
        spellings = _list_patterns_by_spelling(secrets).items()
        pattern = "|".join(each for spelling, each in spellings if content.find(os.fsencode(spelling)) >= 0)
        spans = [match.span() for match in re.finditer(os.fsencode(pattern), content)] if pattern else []
    if not spans:
        return False
    # Work on a copy, since the file may be read-only, or a hard link to a file of the user.
    copy = path.with_name(f".{path.name}.masked")  # Adapters import this module on Windows too, unlike `util.files`.
    try:
        shutil.copyfile(path, copy)
        with copy.open("r+b") as output:
            for start, end in spans:
                output.seek(start)
                output.write(b"*" * (end - start))
        shutil.copystat(path, copy)
        copy.replace(path)
    finally:
        copy.unlink(missing_ok=True)
    return True


def _build_pattern(secrets: frozenset[str]) -> str:
    return "|".join(_list_patterns_by_spelling(secrets).values())


@functools.cache
def _list_patterns_by_spelling(secrets: frozenset[str]) -> dict[str, str]:
    """Returns the longest first."""
    patterns = {encoded: re.escape(encoded) for secret in secrets for encoded in _list_base64_spellings(secret)}
    for spelling in {spelling for secret in secrets for spelling in _list_spellings(secret)}:
        if not WEAK_SECRET.fullmatch(spelling):
            patterns[spelling] = re.escape(spelling)
        elif len(spelling) >= MIN_MASKED_LENGTH:
            patterns[spelling] = rf"{WORD_START}{re.escape(spelling)}(?![A-Za-z0-9])"
    return dict(sorted(patterns.items(), key=lambda item: -len(item[0])))


def _list_base64_spellings(secret: str) -> set[str]:
    """Returns the characters that depend on the secret alone, for each place that it can have in a longer text."""
    data, spellings = os.fsencode(secret), set()
    for offset, encode in itertools.product(range(3), (base64.b64encode, base64.urlsafe_b64encode)):
        start, end = math.ceil(offset * 4 / 3), (offset + len(data)) * 4 // 3
        spellings.add(encode(bytes(offset) + data)[start:end].decode())
    return {spelling for spelling in spellings if len(spelling) >= MIN_ENCODED_LENGTH}


def _list_spellings(secret: str) -> set[str]:
    """Returns a secret as URLs, JSON, Python and shells write it."""
    spellings = set()
    for text in (secret, unquote(secret)):
        data = os.fsencode(text)
        spellings |= {text, quote(data), quote(data, safe=""), quote_plus(data), shlex.quote(text).strip("'")}
        spellings |= {json.dumps(text)[1:-1], repr(text)[1:-1], repr(data)[2:-1]}
    return spellings
