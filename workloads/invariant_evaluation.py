"""Runs a user-defined invariant. Distinguishes a failed assertion from a bug in the invariant's own code."""

from __future__ import annotations

import ast
import copy
import inspect
import linecache
import traceback
from functools import cache
from typing import Any, NamedTuple

from splitbrain.checker import ModelError
from splitbrain.workloads.invariants import Invariant

MAX_MESSAGE_LENGTH = 300


class InvariantError(ModelError):
    """Raised if a user-defined invariant has a bug in its own code. It does not mean that the store is faulty."""


class BrokenInvariant(NamedTuple):
    """A failed assertion in a user-defined invariant, with its message and its location in the source."""

    message: str
    template: str | None
    """The assertion's message with `#` in place of each f-string value, which is used to group similar failures.

    This is None if the message is not a literal or an f-string in the `assert` statement itself.
    """
    location: str


def evaluate_invariant(invariant: Invariant, *arguments: Any, **named_arguments: Any) -> BrokenInvariant | None:
    """Calls a user-defined invariant. Returns None if it holds, and a description of the failure otherwise.

    The invariant gets copies of the arguments, so that it cannot change the history.

    Raises `InvariantError` if the invariant's own code has a bug.
    """
    try:
        result = invariant(*copy.deepcopy(arguments), **copy.deepcopy(named_arguments))
    except AssertionError as error:
        return _describe_failed_assertion(error)
    except (Exception, SystemExit) as error:
        location = _locate_error(invariant, error)
        raise InvariantError(f"the invariant failed with {type(error).__name__}: {error} ({location})") from error
    if result is None or result is True:
        return None
    if result is False:
        return _describe_false_predicate(invariant)
    raise InvariantError(
        f"the invariant returned {_to_single_line(repr(result))} ({_locate_function(invariant)}): it must use `assert`,"
        " or return True or False"
    )


def _describe_failed_assertion(error: AssertionError) -> BrokenInvariant:
    frame = traceback.extract_tb(error.__traceback__)[-1]
    location = _format_location(frame.filename, frame.lineno)
    assertion = _find_assert_statements(frame.filename).get(frame.lineno or 0)
    message = _to_single_line(str(error))
    if assertion is not None and (assertion.msg is None or not message):
        message = _to_single_line(f"`{ast.unparse(assertion.test)}` is false")
        return BrokenInvariant(message, message, location)
    template = _format_template(assertion.msg) if assertion else None
    return BrokenInvariant(message or f"the assertion at {location} failed", template, location)


@cache
def _find_assert_statements(file: str) -> dict[int, ast.Assert]:
    """Returns the `assert` statements in a source file, keyed by every line number that they span."""
    try:
        tree = ast.parse("".join(linecache.getlines(file)))
    except SyntaxError:  # The file was edited after it had been loaded.
        return {}
    assertions = (node for node in ast.walk(tree) if isinstance(node, ast.Assert))
    return {line: node for node in assertions for line in range(node.lineno, (node.end_lineno or node.lineno) + 1)}


def _format_template(message: ast.expr | None) -> str | None:
    if isinstance(message, ast.Constant):
        return _to_single_line(str(message.value))
    if isinstance(message, ast.JoinedStr):
        parts = [str(part.value) if isinstance(part, ast.Constant) else "#" for part in message.values]
        return _to_single_line("".join(parts))
    return None


def _describe_false_predicate(invariant: Invariant) -> BrokenInvariant:
    location = _locate_function(invariant)
    name = getattr(invariant, "__name__", "")
    message = f"{name}() is false" if name.isidentifier() else f"the invariant at {location} is false"
    return BrokenInvariant(message, message, location)


def _locate_function(invariant: Invariant) -> str:
    code = getattr(inspect.unwrap(invariant), "__code__", None)
    if code is None:
        return type(invariant).__name__
    return _format_location(code.co_filename, code.co_firstlineno)


def _locate_error(invariant: Invariant, error: BaseException) -> str:
    """Returns "file:line" for the deepest traceback frame that is in the invariant's own source file."""
    _, *frames = traceback.extract_tb(error.__traceback__)
    if not frames:
        return _locate_function(invariant)
    frame = [frame for frame in frames if frame.filename == frames[0].filename][-1]
    return _format_location(frame.filename, frame.lineno)


def _format_location(file: str, line: int | None) -> str:
    return f"{file.rpartition('/')[2]}:{line}"


def _to_single_line(text: str) -> str:
    line = " ".join(text.encode(errors="replace").decode().split())
    if len(line) <= MAX_MESSAGE_LENGTH:
        return line
    return f"{line[: MAX_MESSAGE_LENGTH - 3]}..."
