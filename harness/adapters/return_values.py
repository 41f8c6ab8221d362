"""What the methods of an adapter may return: anything else is a mistake in the adapter, and says nothing about the store.

Standard library alone, as `client_group.py`.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Mapping
from types import AsyncGeneratorType, GeneratorType
from typing import Any

ACCOUNTS = tuple(f"account-{number}" for number in range(5))  # of each bank
OPENING_BALANCE = 100  # what an account holds that nobody has touched; both as in `workloads/bank.py`
UNACKNOWLEDGED = "unacknowledged"  # key of an answer of `receive`, as in `checker/models/work_queues.py`
SHOWN = 80  # characters of a value in a sentence

WHOLE_NUMBER = re.compile(r"-?\d{1,19}")
NUMBER = re.compile(r"-?[1-9][0-9]{0,17}|0")  # as the harness writes one: "007" and "1_0" are something else
NUMBERS = re.compile(f"(?:(?:{NUMBER.pattern}),)*")

ONE_VALUE = "it must return one value, a str, or None where there is nothing"
ELEMENTS = "it must return a list of str"
ANY_ORDER = "it must return a list or a set of str"
WHOLE = "it must return a whole number of 64 bits, 0 where nothing was counted"
IDENTIFIER = "it must return an identifier, a str"
STEPS = "it must return the steps, each as [what, key, value]"
DELIVERY = "it must return an element and a function that acknowledges it, or None if there is nothing"
YES_OR_NO = "it must return True if it took place, and False if another value was there"
CHANGED = "it must return whether that changed the set"
CONTAINED = "it must return whether the element is there"
GROWING = "it must return the token, a whole number of 64 bits that is greater than all before"
BALANCES = f"it must return a dict with a whole number for each of {', '.join(ACCOUNTS)}"
NOTHING = "it must raise NotDone if it certainly did not happen, and any other exception if the outcome is unknown"


def _is_value(found: Any) -> bool:
    return isinstance(found, str | bytes | int) and not isinstance(found, bool)


def _text(found: Any) -> str:
    return found.decode(errors="replace") if isinstance(found, bytes) else str(found)


def _values_in(*kinds: type[Collection[Any]]) -> Callable[[Any], bool]:
    def fits(found: Any) -> bool:
        if found is None:
            return True
        return isinstance(found, kinds) and (_are_strings(found) or all(map(_is_value, found)))

    return fits


def _are_strings(values: Any) -> bool:
    """Recognizes the usual result without a Python call for each element."""
    return set(map(type, values)) <= {str}


def _are_numbers_as_text(values: Any) -> bool:
    if not _are_strings(values):
        return False
    text = ",".join([*values, ""])
    return text.count(",") == len(values) and NUMBERS.fullmatch(text) is not None


def _is_whole(found: Any) -> bool:
    """Of 64 bits: a token can be a time in nanoseconds."""
    text = _text(found).strip() if _is_value(found) else ""
    return WHOLE_NUMBER.fullmatch(text) is not None and abs(int(text)) < 1 << 63


def _is_yes_or_no(found: Any) -> bool:
    return isinstance(found, bool)


def _is_value_or_none(found: Any) -> bool:
    return found is None or _is_value(found)


def _is_balances(found: Any) -> bool:
    if not isinstance(found, Mapping) or not all(map(_is_value, found)):
        return False
    return {_text(name) for name in found} == set(ACCOUNTS) and all(map(_is_whole, found.values()))


def _is_delivery(found: Any) -> bool:
    return found is None or (
        isinstance(found, list | tuple) and len(found) == 2 and _is_value(found[0]) and callable(found[1])
    )


def _are_steps(found: Any) -> bool:
    return isinstance(found, list | tuple) and all(isinstance(each, list | tuple) and len(each) == 3 for each in found)


EXPECTED: dict[str, tuple[Callable[[Any], bool], str]] = {
    "read": (_is_value_or_none, ONE_VALUE),
    "elements": (_values_in(list, tuple), ELEMENTS),
    "cas": (_is_yes_or_no, YES_OR_NO),
    "cas-pair": (_is_yes_or_no, YES_OR_NO),
    "members": (_values_in(list, tuple, set, frozenset), ANY_ORDER),
    "messages": (_values_in(list, tuple, set, frozenset), ANY_ORDER),
    "total": (_is_whole, WHOLE),
    "generate": (_is_value, IDENTIFIER),
    "transact": (_are_steps, STEPS),
    "dequeue": (_is_value_or_none, ONE_VALUE),
    "pop": (_is_value_or_none, ONE_VALUE),
    "receive": (_is_delivery, DELIVERY),
    "insert": (_is_yes_or_no, CHANGED),
    "remove": (_is_yes_or_no, CHANGED),
    "contains": (_is_yes_or_no, CONTAINED),
    "acquire-fenced": (_is_whole, GROWING),
    "balances": (_is_balances, BALANCES),
    **dict.fromkeys(
        (
            *("write", "append", "add", "broadcast", "increase", "enqueue", "push", "transfer"),
            *("acquire", "release", "acquire-again", "release-again", "release-fenced"),
        ),
        (lambda found: found is not False, NOTHING),
    ),
}
"""What the method of each operation may return, and what is said where it returns something else."""


def find_result_error(f: str, found: Any, asked: Any) -> str:
    """What is wrong with what the method of an operation returned; "" if nothing is. `asked`: the value of the operation."""
    if isinstance(found, (GeneratorType, AsyncGeneratorType)):
        return "returned a generator: it must return its result, not yield it"
    fits, expected = EXPECTED.get(f, (lambda _: True, ""))
    if not fits(found):
        return f"returned {format_value(found)}; {expected}"
    if f == "transact" and [[_text(what), _text(key)] for what, key, _ in found] != [step[:2] for step in asked]:
        return f"returned {format_value(found)}, but was asked for the steps {format_value(asked)}"
    return ""


def normalize_result(f: str, found: Any, asked: Any) -> Any:
    """What a method returned, as the harness compares it; `asked`: the value of the operation."""
    match f:
        case "generate":  # identifiers are no numbers
            return to_storable_text(found)
        case "total" | "acquire-fenced":
            return int(_text(found))
        case "balances":
            return {_text(account): int(_text(balance)) for account, balance in found.items()}
        case "transact":  # of steps that do not read, what they return says nothing
            pairs = zip(asked, found, strict=True)
            return [
                [what, key, normalize_value(told[2]) if what == "r" else value] for (what, key, value), told in pairs
            ]
    return normalize_value(found)


def normalize_value(found: Any) -> Any:
    """A value as the harness compares it: numbers, which adapters get and give as text; anything else stays as it is."""
    if isinstance(found, list | tuple | set | frozenset):
        if _are_numbers_as_text(found):
            return list(map(int, found))
        return [normalize_value(each) for each in found]
    text = to_storable_text(found)
    return int(text) if isinstance(text, str) and NUMBER.fullmatch(text.strip()) else text


def to_storable_text(found: Any) -> Any:
    """A value as it can be written down: bytes as text, and numbers too large for 64 bits as well."""
    if isinstance(found, bytes):
        return found.decode(errors="replace")
    if isinstance(found, str):
        return found.encode(errors="replace").decode()  # half a character is none
    return str(found) if isinstance(found, int) and abs(found) >= 1 << 63 else found


def format_value(found: Any) -> str:
    """A value as it stands in a sentence."""
    text = repr(found)
    return text if len(text) <= SHOWN else f"{text[: SHOWN - 3]}..."
