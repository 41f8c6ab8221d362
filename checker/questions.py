"""Defines questions: errors that the user can resolve by checking again with another option."""

from __future__ import annotations

import shlex
from collections.abc import Mapping, Sequence
from typing import NamedTuple, Self

from .terminal_escaping import escape_single_line


class Answer(NamedTuple):
    """The command-line `arguments` to add under a `condition`, such as "if all times come from one clock"."""

    condition: str
    arguments: Sequence[str]


class InputError(ValueError):
    """An error in a history, a model or an option. If it has `answers`, it is a question."""

    answers: Sequence[Answer] = ()

    def with_answers(self, *answers: Answer) -> Self:
        self.answers = answers
        return self

    def format_answers(self, command: Sequence[str]) -> str:
        """Returns the lines that follow the message: each answer's condition, and `command` with its arguments."""
        lines = []
        for condition, arguments in self.answers:
            lines += [f"  {condition}:", f"    {shlex.join([*command, *arguments])}"]
        return "".join(f"\n{escape_single_line(line)}" for line in lines)


TORN_TAIL_ANSWER = Answer("to check the complete events", ["--allow-torn-tail"])


def format_field_options(roles: Mapping[str, str]) -> list[str]:
    return [word for name, role in roles.items() for word in ("--field", f"{name}={role}")]


def make_field_answer(condition: str, role: str, *names: str) -> Answer:
    return Answer(condition, format_field_options(dict.fromkeys(names, role)))


def make_model_answer(name: str) -> Answer:
    return Answer(f"for model {name}", ["--model", name])


def make_failure_answers(name: str, *, holds_errors: bool) -> list[Answer]:
    """Returns the answers to what a failure means that the field `name` reports, as an error or as a status."""
    test = "if-set" if holds_errors else "unless-ok"
    return [
        make_field_answer("if such operations certainly did nothing", f"fail-{test}", name),
        make_field_answer("if their outcome is unknown", f"info-{test}", name),
        make_field_answer(f"if {name!r} says nothing about the outcome", "ignored", name),
    ]
