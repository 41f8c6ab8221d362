"""Finds where a history records versions and conditions, and parses each operation into a `VersionedCall`.

Stores express the same few ideas in many ways. A version may be called `version`, `ETag` or `mod_revision`. It may be
in an extra field, in a map next to the value, or in a tuple. A rejected write may appear as the error 412, the result
`ErrVersion`, or false. This module hides these differences from the model `versioned`.
"""

from __future__ import annotations

import enum
import re
from collections.abc import Hashable, Iterable, Mapping, Sequence
from functools import lru_cache
from typing import Any, NamedTuple

import msgspec

from ...history import FAIL, INFO, OK, Op, freeze
from ..base import is_integer
from ..results.http_status import USUAL_STATUSES
from ..results.meanings import parse_success_flag

READS = frozenset({"get", "read", "head"})
CREATES = frozenset({"create", "insert", "setnx", "put_if_absent", "put-if-absent", "putifabsent"})
WRITES = CREATES | {"put", "write", "set", "update", "replace", "cas"}
DELETES = frozenset({"delete", "remove"})

VERSION_NAMES = ("etag", "version", "mod_revision", "resource_version", "modify_index", "revision", "rev", "generation")
"""The names of the fields that may hold a key's version. If a history has several, the first one listed is used."""
_MATCH_NAMES = (
    *("if_match", "if_version", "if_revision", "if_generation_match"),
    *("expected_version", "expected_etag", "expected_revision", "prev_version", "prev_revision"),
)
_VERSION_NAMES_BY_WORD = {
    "version": ("version", "resource_version"),
    "revision": ("mod_revision", "revision", "rev"),
    "generation": ("generation",),
}
"""Maps a word in the name of a condition to the version fields that the condition may refer to.

For example, `if_revision` refers to a revision field, even if the responses also have ETags.
"""
_NONE_MATCH_NAMES = ("if_none_match", "if_absent", "if_not_exists")
_ERROR_NAMES = ("err", "error")
_STATUS_NAMES = (*_ERROR_NAMES, "status", "status_code", "code")
_STATUS_SET = frozenset(_STATUS_NAMES)
_VALUE_NAMES = ("value", "val", "data", "body")
_SCALAR_TYPES = frozenset({int, str, bool, type(None)})  # Testing for these is much faster than for `Mapping`.
_ANY = "*"
_ANY_ZOOKEEPER_VERSION = -1
_NO_ERROR = frozenset({"", "-", "0", "ok", "no", "false", "none", "null", "nil", "<nil>"})


def list_case_style_variants(name: str) -> set[str]:
    """Returns a snake_case name in all common styles, such as if_match, If-Match, ifMatch and :if-match."""
    words = name.split("_")
    capitalized = [word.capitalize() for word in words]
    spellings = {name, name.upper(), "-".join(words), "".join(words), "".join(capitalized), "-".join(capitalized)}
    spellings |= {words[0] + "".join(capitalized[1:])}
    spellings |= {spelling.replace("Etag", "ETag") for spelling in spellings}
    return spellings | {f":{spelling}" for spelling in spellings}  # The variants with a leading colon are EDN keywords.


_CANONICAL_NAMES = {
    spelling: name
    for name in (*VERSION_NAMES, *_MATCH_NAMES, *_NONE_MATCH_NAMES, *_STATUS_NAMES, *_VALUE_NAMES, "key")
    for spelling in list_case_style_variants(name)
} | {"eTag": "etag"}
MATCH_FIELDS = frozenset(spelling for spelling, name in _CANONICAL_NAMES.items() if name in _MATCH_NAMES)
_PROTOCOL_NAMES = frozenset({*VERSION_NAMES, *_MATCH_NAMES, *_NONE_MATCH_NAMES, *_STATUS_NAMES})
FIELDS = frozenset({"value", *(spelling for spelling, name in _CANONICAL_NAMES.items() if name in _PROTOCOL_NAMES)})
"""The names of the non-standard event fields that `VersionLayout` reads.

"value" is included because the value of a failed operation's completion is stored as such a field.
"""


class CallOutcome(enum.StrEnum):
    """The outcome of a request, according to the store's response.

    An operation may be recorded as `ok` although its response reports a rejection. The model then marks the operation
    as `fail`, and saves the outcome in `Op.error`.
    """

    APPLIED = "applied"  # The write took effect, or the read succeeded.
    REFUSED = "the condition did not hold"
    MISSING = "the key did not exist"
    # The outcome of a delete that returned false. Either the key was missing or it had the wrong version, and the
    # response does not say which.
    DECLINED = "the key did not exist, or the condition did not hold"
    FAILED = "failed"  # The call failed, and the error reveals nothing about the key's value or version.
    UNKNOWN = "unknown"


class ConditionKind(enum.Enum):
    """The kind of precondition in a conditional request, such as "the key exists" or "the key has version 3".

    The enum's values are used in messages, after the words "if the key".
    """

    EQUALS = "has"
    ONE_OF = "has one of"  # The condition's version is a tuple of alternatives.
    DIFFERS = "does not have"
    # The key's version must be one less than the given version. In some stores, a write names the version that it will
    # create, so a write of version 5 succeeds only if the key is at version 4.
    PRECEDES = "is just before"
    EXISTS = "exists"
    ABSENT = "does not exist"


class VersionCondition(NamedTuple):
    test: ConditionKind
    version: Hashable = None

    def list_versions(self) -> tuple[Hashable, ...]:
        if self.test is ConditionKind.ONE_OF and isinstance(self.version, tuple):
            return self.version
        return (self.version,)


class VersionedCall(NamedTuple):
    """An operation on a versioned store, in a standard form that does not depend on the store's API.

    `value` is the value that was written or read. `version` is the version that the response reported.
    """

    conditions: tuple[VersionCondition, ...]
    outcome: CallOutcome
    value: Hashable = None
    version: Hashable = None


def collect_versions(calls: Sequence[VersionedCall]) -> set[Hashable]:
    """Returns the versions that the responses report or the conditions name."""
    named = {version for call in calls for condition in call.conditions for version in condition.list_versions()}
    return ({call.version for call in calls} | named) - {None}


_INDETERMINATE_PATTERN = re.compile(r"maybe|indeterminate")
_OUTCOME_PATTERNS = (
    (CallOutcome.UNKNOWN, _INDETERMINATE_PATTERN),
    # Errors such as S3's ConditionalRequestConflict mean that the request raced with another one. They do not show that
    # the write's condition was false. So treat them as ordinary failures, which reveal nothing about the key.
    (CallOutcome.FAILED, re.compile(r"conditionalrequestconflict|transactionconflict|unsupported")),
    (CallOutcome.MISSING, re.compile(r"nosuch(key|object)|(key|object)(notfound|doesnotexist)|#404")),
    (CallOutcome.REFUSED, re.compile(r"condition(al)?(check)?failed|#(304|409|412)")),
    # Match cluster errors first, so that "leader not found" is not mistaken for "key not found".
    (CallOutcome.UNKNOWN, re.compile(r"leader|quorum|host|region|shard|replica|route|session|available|connection")),
    (CallOutcome.UNKNOWN, re.compile(r"protocol|checksum|certificate|credential|#(40[138]|429|5\d\d)")),
    (CallOutcome.MISSING, re.compile(r"no(such)?(key|node|object)|notfound|notexist|missing")),
    (CallOutcome.REFUSED, re.compile(r"version|revision|etag|condition|conflict|mismatch|exists|stale|notmodified")),
    (CallOutcome.REFUSED, re.compile(r"wronglastseq|cas(failed|refused)")),
    (CallOutcome.APPLIED, re.compile(r"#20[014]|^(ok|success|created|stored|deleted)$")),
    (CallOutcome.UNKNOWN, re.compile(r"timeout|timedout|unknown|#4\d\d")),
)
"""Patterns that map an error or status text to the request's outcome. The first match wins.

Before matching, the text is lowercased and stripped of everything but letters and digits. If it has an HTTP status
code, that code is appended after a `#`.
"""
_HTTP_CODE = re.compile(r"\W*(?:http[\W_]*)?(\d{3})(?![a-z0-9]|-[0-9a-f]{4})", re.IGNORECASE)
"""Matches a leading HTTP status code, but not an ETag or a UUID that merely starts with three digits."""
_STATUS_STRING = re.compile(r"OK|Err[A-Z]\w*")
_WHOLE_NUMBER = re.compile(r"0|-?[1-9][0-9]{0,18}")
_QUOTED_ETAG = re.compile(r'(?:W/)?"[^"]*"')


@lru_cache(maxsize=1024)
def _outcome_of_text(text: str) -> CallOutcome | None:
    letters = re.sub(r"[^a-z0-9]", "", text.lower())
    code = _HTTP_CODE.match(text)
    if code is not None:
        letters += f"#{code[1]}"
    return next((outcome for outcome, pattern in _OUTCOME_PATTERNS if pattern.search(letters)), None)


def is_error_field_set(content: Any) -> bool:
    """Returns whether an `error` field holds a real error, and not an empty value or a word that means "no error"."""
    return bool(content) and str(content).strip().lower() not in _NO_ERROR


def normalize_version(version: Any) -> Hashable:
    """Returns a version in the form in which versions are compared: 7, "7" and W/"7" are the same."""
    if version is None or type(version) is int:
        return version
    if not isinstance(version, str):
        return freeze(version)
    text = version.removeprefix("W/").strip('"')
    if _WHOLE_NUMBER.fullmatch(text):
        return int(text)
    return text


def _parse_version_list(content: Any, version_name: str) -> tuple[Hashable, ...]:
    """Returns the versions in a condition. HTTP allows several, as in `If-Match: "a", "b"`.

    An array or an unquoted list is split only if the versions are ETags, since other versions may have several parts.
    """
    if content is None or type(content) is int or (type(content) is str and content.isalnum()):
        return (normalize_version(content),)
    versions = [content]
    if isinstance(content, str) and not _QUOTED_ETAG.sub("", content).strip(", \t"):
        versions = _QUOTED_ETAG.findall(content)
    elif version_name == "etag" and isinstance(content, str):
        versions = content.split(", ")
    elif version_name == "etag" and isinstance(content, list | tuple):
        versions = list(content)
    return tuple(dict.fromkeys(map(normalize_version, versions or [content])))


def extract_protocol_fields(mapping: Mapping[Any, Any] | None) -> dict[str, Any]:
    """Returns the entries of a map that this module recognizes, such as a version, a status or the value.

    Their names are normalized. For example, "If-Match" and "ifMatch" both become "if_match".
    """
    parts = {}
    if mapping:
        for name, part in mapping.items():
            if part is not None and name in _CANONICAL_NAMES:
                parts[_CANONICAL_NAMES[name]] = part
    return parts


def _get_first_present_field(parts: Mapping[str, Any], names: Iterable[str]) -> Any:
    for name in names:
        if name in parts:
            return parts[name]
    return None


def is_tuple_ending_with_status(result: Any) -> bool:
    """Returns whether a result is a tuple such as ("a", 1, "OK") or ("ErrVersion",)."""
    if not isinstance(result, list | tuple) or len(result) not in {1, 3}:
        return False
    return isinstance(result[-1], str) and _STATUS_STRING.fullmatch(result[-1]) is not None


def _is_versioned_pair(value: Any) -> bool:
    return isinstance(value, list | tuple) and len(value) == 2 and is_integer(normalize_version(value[1]))


def describe_shape(content: Any) -> Hashable:
    """Returns what `VersionLayout` needs to know about a value to find its fields. See `version_examples.py`."""
    if content is None or type(content) is int:
        return "nil" if content is None else "integer"
    if isinstance(content, (dict, Mapping)):
        return tuple([(name, _describe_entry_shape(name, part)) for name, part in content.items()])
    if is_tuple_ending_with_status(content):
        return len(content), describe_shape(content[0])
    return "pair" if _is_versioned_pair(content) else parse_success_flag(content)


def _describe_entry_shape(name: Any, part: Any) -> Hashable:
    canonical_name = _CANONICAL_NAMES.get(name)
    if part is None or canonical_name in _VALUE_NAMES:
        return describe_shape(part)
    return canonical_name in {"status", "code"} and _is_status(part)


class ParsedPayload(msgspec.Struct, gc=False):
    """A request or a response, split into the stored value and protocol fields such as a version or a status."""

    value: Any
    parts: dict[str, Any]
    # The names of unrecognized fields, such as "owner" in {"value": "a", "version": 3, "owner": "bob"}.
    unused: Sequence[Any] = ()


class VersionLayout:
    """Finds the fields in which a history records versions and conditions, and parses them for each operation.

    The fields alone do not always show what a version means, so the caller chooses:

    - `versions_are_new`: if true, the version recorded with a write is the one that the write created. If false, it is
      the one that the client expected to replace. (A CSV row does not show which, because it mixes request and
      response.)
    - `reads_have_store_revision`: if true, a read reports the revision of the whole store, as etcd's response header
      does. If false, a read reports the revision of its key.

    `examples` has at least one operation of each shape (`version_examples.py`).
    """

    def __init__(
        self,
        operations: Iterable[Op] = (),
        examples: Sequence[Op] = (),
        *,
        versions_are_new: bool = False,
        reads_have_store_revision: bool = False,
    ) -> None:
        self.versions_are_new = versions_are_new
        self.reads_have_store_revision = reads_have_store_revision
        outer_names = {
            name
            for op in examples
            for name in (*extract_protocol_fields(op.fields), *extract_protocol_fields(op.result_fields))
        }
        # Look for versions inside values, as in {"value": "a", "version": 3}, only if the operations have no separate
        # version field. Otherwise a "version" entry inside a value is just user data.
        self.has_inline_versions = outer_names.isdisjoint(VERSION_NAMES)
        self._has_inline_conditions = self.has_inline_versions or not any(
            extract_protocol_fields(op.fields) for op in examples if op.f not in READS
        )
        updates = [op for op in examples if op.f in WRITES]
        self._has_pairs = outer_names.isdisjoint((*VERSION_NAMES, *_MATCH_NAMES)) and all(
            _is_versioned_pair(op.value) for op in updates
        )
        requests = [self.parse_request(op).parts for op in examples]
        responses = [self.parse_response(op).parts for op in examples]
        self.names = {name for parts in (*requests, *responses) for name in parts}
        self.version_name = _choose_version_name(self.names)
        self.has_match_conditions = not self.names.isdisjoint(_MATCH_NAMES)
        self.has_conditions = self.has_match_conditions or not self.names.isdisjoint(_NONE_MATCH_NAMES)
        self._results_are_versions = False
        self._results_are_counts = False
        self._results_are_statuses = False
        self._results_are_values = False
        self._setnx_acknowledges = any(op.f == "setnx" and parse_success_flag(op.result) for op in examples)
        results = (self.parse_response(op).value for op in examples if op.f not in READS and op.type == OK)
        may_be_informative = any(result is not None and parse_success_flag(result) is None for result in results)
        self._has_informative_results = False
        if may_be_informative:
            self._classify_results(operations)

    def _classify_results(self, operations: Iterable[Op]) -> None:
        """Guesses what it means when an update returns a bare value, and sets the `_results_are_*` flags.

        A number returned by a put could be a version, a count of changed rows, a stored value or an HTTP status. The
        rest of the history gives clues. For example, the results are probably versions if the same numbers appear in
        version fields.
        """
        results, values = set(), set()
        only_creates = True
        for op in operations:
            if op.f in WRITES:
                values.add(normalize_version(self.parse_request(op).value))
            if (result := self.get_informative_result(op)) is not None:
                results.add(normalize_version(result))
                only_creates &= op.f in CREATES
        self._has_informative_results = bool(results)
        self._results_are_counts = bool(results) and results <= {0, 1}
        if results and not self._results_are_counts:
            self._results_are_versions = not results <= values and any(
                not results.isdisjoint(collect_versions([self.parse_call(op)])) for op in operations
            )
            self._results_are_statuses = not self._results_are_versions and results <= USUAL_STATUSES
            self._results_are_values = only_creates and results <= values and not self._results_are_statuses

    def get_informative_result(self, op: Op) -> Any:
        """Returns the result of a successful update, or None if the result is a mere acknowledgement.

        An acknowledgement is an empty string, a status such as "OK", or a copy of the argument.
        """
        if op.f in READS or op.type != OK:
            return None
        result = self.parse_response(op).value
        if (
            result == ""
            or parse_success_flag(result) is not None
            or freeze(result) == freeze(self.parse_request(op).value)
        ):
            return None
        if _is_non_numeric_text(result) and _outcome_of_text(result):
            return None
        return result

    def ignores_plain_results(self) -> bool:
        are_used = self._results_are_versions or self._results_are_counts or self._results_are_statuses
        return self._has_informative_results and not are_used

    def parse_request(self, op: Op) -> ParsedPayload:
        if type(op.value) in _SCALAR_TYPES and not self._has_pairs:
            return ParsedPayload(op.value, extract_protocol_fields(op.fields))
        payload = ParsedPayload(op.value, {})
        if op.f in WRITES and self._has_pairs:
            payload = ParsedPayload(op.value[0], {"version": op.value[1]})
        elif (
            op.f in DELETES
            and self._has_pairs
            and is_integer(normalize_version(op.value))
            and freeze(op.value) != op.key
        ):
            payload = ParsedPayload(None, {"version": op.value})
        elif self._has_inline_conditions:
            payload = _split_payload(op.value)
        return ParsedPayload(payload.value, extract_protocol_fields(op.fields) | payload.parts, payload.unused)

    def parse_response(self, op: Op) -> ParsedPayload:
        outer = extract_protocol_fields(op.result_fields)
        if op.type == OK:
            result = op.result
        else:
            result = outer.pop("value", None)
        if op.f not in READS and (result is op.value or (result is not None and freeze(result) == freeze(op.value))):
            return ParsedPayload(None, outer)  # The response only repeats the request, so it carries no information.
        if type(result) in _SCALAR_TYPES:
            return ParsedPayload(result, outer)
        payload = ParsedPayload(result, {})
        if is_tuple_ending_with_status(result) and len(result) == 1:
            payload = ParsedPayload(None, {"status": result[0]})
        elif is_tuple_ending_with_status(result):
            payload = ParsedPayload(result[0], {"version": result[1], "status": result[2]})
        elif op.f in READS and self._has_pairs and _is_versioned_pair(result):
            payload = ParsedPayload(result[0], {"version": result[1]})
        elif self.has_inline_versions or op.f not in READS:
            payload = _split_payload(result)
        return ParsedPayload(payload.value, outer | payload.parts, payload.unused)

    def written_version(self, op: Op) -> Hashable:
        """Returns the version that was sent with an update, if the meaning of that version is ambiguous.

        For example, "version": 3 in a write may mean "replace version 3" or "create version 3". The caller decides
        which.

        Returns None for a read. Also returns None if the history has explicit conditions, such as If-Match.
        """
        if op.f in READS or self.has_match_conditions:
            return None
        return normalize_version(self.parse_request(op).parts.get(self.version_name))

    def parse_call(self, op: Op) -> VersionedCall:
        return self.build_call(op, self.parse_request(op), self.parse_response(op))

    def build_call(self, op: Op, request: ParsedPayload, response: ParsedPayload) -> VersionedCall:
        outcome = self._infer_outcome(op, request, response)
        conditions = _explicit_conditions(op, request.parts, self.version_name)
        version = normalize_version(response.parts.get(self.version_name))
        requested = normalize_version(request.parts.get(self.version_name))
        if op.f in READS or self.has_match_conditions or self.versions_are_new:
            if version is None:
                version = requested
            if requested is not None and outcome is CallOutcome.REFUSED and op.f in WRITES and not conditions:
                conditions.append(VersionCondition(ConditionKind.PRECEDES, requested))
        elif requested is not None and requested != _ANY_ZOOKEEPER_VERSION:
            conditions.append(VersionCondition(ConditionKind.EQUALS, requested))
            if version == requested:
                # The response just echoes the version that the request expected, so the key's new version is unknown.
                version = None
        if version is None and self._results_are_versions:
            version = normalize_version(self.get_informative_result(op))
        if self.ignores_response_version(op):
            version = None
        if outcome is not CallOutcome.APPLIED:
            if op.f in WRITES:
                return VersionedCall(tuple(conditions), outcome, freeze(request.value))
            return VersionedCall(tuple(conditions), outcome)
        if op.f in DELETES:
            return VersionedCall(tuple(conditions), outcome, None, version)
        if op.f == "head" and self._reports_existence(op, request, response):
            return VersionedCall((*conditions, VersionCondition(ConditionKind.EXISTS)), outcome, None, version)
        if op.f in READS:
            return VersionedCall(tuple(conditions), outcome, freeze(response.value), version)
        return VersionedCall(tuple(conditions), outcome, freeze(request.value), version)

    def ignores_response_version(self, op: Op) -> bool:
        """Returns whether `op` is a read whose response has the whole store's revision instead of the key's version."""
        return self.reads_have_store_revision and op.f in READS and op.f != "head"

    def _reports_existence(self, op: Op, request: ParsedPayload, response: ParsedPayload) -> bool:
        """Returns whether the response to a HEAD request is just true or a status code, meaning "the key exists"."""
        return response.value is True or (
            response.value is None and bool(self._collect_statuses(op, request, response))
        )

    def reported_version(self, op: Op) -> Hashable:
        return normalize_version(self.parse_response(op).parts.get(self.version_name))

    def _collect_statuses(self, op: Op, request: ParsedPayload, response: ParsedPayload) -> list[Any]:
        """Returns everything that may say how the operation ended: its error, its status fields, and maybe its result.

        The result is included if it could be a status, such as 404 or "ErrNoKey".
        """
        statuses = [
            op.error,
            _get_first_present_field(response.parts, _STATUS_NAMES),
            _get_first_present_field(request.parts, _STATUS_NAMES),
        ]
        is_text = _is_non_numeric_text(response.value)
        is_code = self._results_are_statuses and self.get_informative_result(op) is not None
        if op.type != OK or is_code or (is_text and (op.f not in READS or response.value.startswith("Err"))):
            statuses.append(response.value)
        return [status for status in statuses if status is not None]

    def _reports_existing_key(self, op: Op) -> bool:
        """Returns whether an attempt to create a key failed because the key already existed.

        Stores report this in different ways. Redis' SET NX returns null, and other APIs return the existing value.
        """
        if op.result is None:
            return op.f == "setnx" and self._setnx_acknowledges and not op.result_fields
        return self._results_are_values and self.get_informative_result(op) is not None

    def _infer_outcome(self, op: Op, request: ParsedPayload, response: ParsedPayload) -> CallOutcome:
        if op.type == OK and op.error is None and _is_plain_success(op.f, request, response):
            return CallOutcome.APPLIED
        if op.type == INFO:
            return CallOutcome.UNKNOWN
        if isinstance(op.error, CallOutcome):
            return op.error
        texts = [str(status) for status in self._collect_statuses(op, request, response)]
        reported = next(filter(None, map(_outcome_of_text, texts)), None)
        if op.type == FAIL:
            # The operation is recorded as failed. But an error such as "ErrMaybe" means that it may still have taken
            # effect, so its outcome is then unknown.
            if any(_INDETERMINATE_PATTERN.search(text.lower()) for text in texts):
                return CallOutcome.UNKNOWN
            if reported in {CallOutcome.REFUSED, CallOutcome.MISSING}:
                return reported
            return CallOutcome.FAILED
        if reported is not None:
            return reported
        if any(text != "OK" and _STATUS_STRING.fullmatch(text) for text in texts):
            return CallOutcome.UNKNOWN
        if any(
            is_error_field_set(error)
            for error in (op.error, _get_first_present_field(response.parts | request.parts, _ERROR_NAMES))
        ):
            return CallOutcome.UNKNOWN
        if op.f == "head" and response.value is False:
            return CallOutcome.MISSING
        if self._reports_existing_key(op):
            return CallOutcome.REFUSED
        is_zero_rows = self._results_are_counts and is_integer(response.value) and response.value == 0
        if op.f in READS or not (is_zero_rows or parse_success_flag(response.value) is False):
            return CallOutcome.APPLIED
        if op.f in DELETES:
            return CallOutcome.DECLINED
        return CallOutcome.REFUSED


def _is_plain_success(f: str, request: ParsedPayload, response: ParsedPayload) -> bool:
    """Quickly recognizes the usual `ok` operation, in which nothing could be a status."""
    if f in {"head", "setnx"} or not (_STATUS_SET.isdisjoint(request.parts) and _STATUS_SET.isdisjoint(response.parts)):
        return False
    value = response.value
    if f in READS:
        return not (isinstance(value, str) and value.startswith("Err"))
    return value is None or value is True


def _choose_version_name(names: set[str]) -> str:
    """Returns which of a history's field names holds the versions, such as "etag", or "" if none does."""
    words = [word for name in _MATCH_NAMES if name in names for word in name.split("_")]
    named_by_conditions = [name for word in words for name in _VERSION_NAMES_BY_WORD.get(word, ())]
    return next((name for name in (*named_by_conditions, *VERSION_NAMES) if name in names), "")


def _split_payload(content: Any) -> ParsedPayload:
    """Splits a map such as {"value": "a", "version": 3} into the stored value and fields such as the version.

    If the map has no entry like "value", all its ordinary entries form the value. For example, the value in {"name":
    "a", "version": 3} is {"name": "a"}.
    """
    if not isinstance(content, Mapping):
        return ParsedPayload(content, {})
    parts: dict[str, Any] = {}
    rest = {}
    value_name = None
    for name, part in content.items():
        canonical_name = _CANONICAL_NAMES.get(name, "")
        if canonical_name not in _PROTOCOL_NAMES:
            rest[name] = part
            if value_name is None and canonical_name in _VALUE_NAMES:
                value_name = name
        elif part is not None:
            parts[canonical_name] = part
    if value_name is not None and (len(rest) < len(content) or len(rest) == 1):
        unused = [name for name in rest if name != value_name and _CANONICAL_NAMES.get(name) != "key"]
        return ParsedPayload(rest[value_name], parts, unused)
    if parts.keys() <= _STATUS_SET and rest:
        # In a map such as {"item": 7, "status": "paid"}, "status" is probably user data and not the response's status,
        # because the map has no version or condition. So treat the whole map as the stored value.
        return ParsedPayload(content, {})
    for name, part in content.items():
        if _CANONICAL_NAMES.get(name) in {"status", "code"} and part is not None and not _is_status(part):
            # In a stored record, "status" may hold something like "paid". That is part of the value, not the request's
            # outcome.
            rest[name] = part
            parts.pop(_CANONICAL_NAMES[name], None)
    return ParsedPayload(rest or None, parts)


def _is_non_numeric_text(result: Any) -> bool:
    """Returns whether a result is a string that is not a number, and so may be a status such as "ErrVersion".

    Numeric strings such as "7" are excluded because they may be versions.
    """
    return isinstance(result, str) and not result.strip('"').isdigit()


def _is_status(content: Any) -> bool:
    text = str(content)
    return content == 0 or _outcome_of_text(text) is not None or _STATUS_STRING.fullmatch(text) is not None


def _explicit_conditions(op: Op, parts: Mapping[str, Any], version_name: str) -> list[VersionCondition]:
    """Returns the preconditions that a request states explicitly.

    For example, an If-Match field requires a certain version, and a `create` operation requires the key to be absent.
    """
    if not parts and op.f not in CREATES:
        return []
    conditions = []
    match, *alternatives = _parse_version_list(_get_first_present_field(parts, _MATCH_NAMES), version_name)
    if alternatives:
        conditions.append(VersionCondition(ConditionKind.ONE_OF, (match, *alternatives)))
    elif match == _ANY:
        conditions.append(VersionCondition(ConditionKind.EXISTS))
    elif match is not None and match != _ANY_ZOOKEEPER_VERSION:
        conditions.append(VersionCondition(ConditionKind.EQUALS, match))
    none_match = _get_first_present_field(parts, _NONE_MATCH_NAMES)
    if op.f in CREATES or none_match == _ANY or parse_success_flag(none_match):
        conditions.append(VersionCondition(ConditionKind.ABSENT))
    elif none_match not in (None, "") and parse_success_flag(none_match) is None:
        excluded = _parse_version_list(none_match, version_name)
        conditions += [VersionCondition(ConditionKind.DIFFERS, version) for version in excluded]
    return conditions
