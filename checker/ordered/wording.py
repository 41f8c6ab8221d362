"""Formats requests and responses as short text, such as `put a=5 if absent`, for explanations and reports."""

from __future__ import annotations

import re

import msgspec

from .records import TRANSACTION, Condition, Entry, Request, Response, Scalar

_MAX_TEXT_LENGTH = 40
_PLAIN_WORD = re.compile(r"[A-Za-z][A-Za-z0-9/_-]*")


def quote(item: object) -> str:
    if isinstance(item, str) and len(item) > _MAX_TEXT_LENGTH:
        item = f"{item[:24]}...{item[-8:]}"
    return msgspec.json.encode(item, enc_hook=str).decode()


def describe_request(f: str, request: Request) -> str:
    if f == TRANSACTION:
        then, otherwise = (
            ", ".join(describe_request(step.f, step) for step in branch) for branch in (request.then, request.otherwise)
        )
        guards = " and ".join(f"{_format_key(guard.key or '')} {_describe_test(guard)}" for guard in request.guards)
        return " ".join(filter(None, [f, guards and f"if {guards}", f"[{then}]", otherwise and f"else [{otherwise}]"]))
    words = [f] if request.key is None else [f, _describe_entry((request.key, request.value, None))]
    if request.condition:
        words.append(f"if {_describe_test(request.condition)}")
    bounds = {"prefix": request.prefix, "from": request.start, "after": request.after, "before": request.end}
    words += [f"{name} {_format_key(key)}" for name, key in bounds.items() if key]
    if request.delimiter:
        words.append(f"delimiter {quote(request.delimiter)}")
    if request.limit is not None:
        words.append(f"{'in pages of' if request.paged else 'limit'} {request.limit}")
    if request.at is not None:
        words.append(f"at revision {request.at}")
    flags = ("reverse", "keys_only", "count_only", "previous", "multipart")
    return " ".join([*words, *(name.replace("_", "-") for name in flags if getattr(request, name))])


def describe_response(f: str, request: Request, response: Response) -> str:
    if response.compacted:
        return "compacted"
    parts = [] if response.applied else ["refused"]
    if f == TRANSACTION:
        steps = zip(request.then if response.applied else request.otherwise, response.results, strict=False)
        results = "; ".join(describe_response(step.f, step, result) for step, result in steps)
        parts = [f"{'then' if response.applied else 'else'} [{results}]"]
    elif response.applied and (f in {"get", "scan"} or request.previous) and not request.count_only:
        items = [*map(_describe_entry, response.entries), *map(_format_key, (*response.groups, *response.strays))]
        parts.append(" ".join(items) or "nothing")
    if response.more:
        parts.append("more")
    version = None if response.version == response.revision else response.version
    numbers = {"count": response.count, "version": version, "revision": response.revision}
    details = [f"{name} {_format_version(number)}" for name, number in numbers.items() if number is not None]
    return ", ".join([*(parts or ["ok"]), *details])


def _describe_test(test: Condition) -> str:
    if test.exists is not None:
        return "exists" if test.exists else "absent"
    return f"value {quote(test.value)}" if test.version is None else f"version {_format_version(test.version)}"


def _describe_entry(entry: Entry) -> str:
    key, value, version = entry
    if value is not None:
        return f"{_format_key(key)}={quote(value)}"
    return _format_key(key) if version is None else f"{_format_key(key)}@{_format_version(version)}"


def _format_key(key: str) -> str:
    return key if _PLAIN_WORD.fullmatch(key) and len(key) <= _MAX_TEXT_LENGTH else quote(key)


def _format_version(version: Scalar) -> str:
    if isinstance(version, int):
        return str(version)
    text = quote(version.strip('"'))[1:-1]  # An ETag has quotes of its own.
    return text if len(text) <= 12 else f"{text[:4]}..{text[-4:]}"
