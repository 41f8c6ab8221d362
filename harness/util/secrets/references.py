"""Moves the secrets of settings into environment variables, and leaves references in their place.

A reference looks like `${SPLITBRAIN_SECRET_PASSWORD}`. Secrets are hidden where settings enter Splitbrain, and revealed
only to the adapter. So a plan, and every name, command and file that is made from it, has references alone. Child
processes inherit the variables, and for a later command the user sets them.

A *declared choice* is one of the values that an adapter lists for a setting. It is no secret, whatever it looks like.
That is known only once the adapter is loaded, so from then on, hiding a setting again brings its choice back.
"""

from __future__ import annotations

import itertools
import os
import re
import shlex
from collections.abc import Iterable, Sequence

from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.secrets.detection import (
    WEAK_SECRET,
    convert_to_snake_case,
    find_inherited_secrets,
    find_secrets,
    hide_login,
)

VARIABLE_PREFIX = "SPLITBRAIN_SECRET_"
REFERENCE = re.compile(rf"\$\{{({VARIABLE_PREFIX}\w*)\}}")

# Maps a setting's name and value, plain or hidden, to the plain value.
_declared_choices: dict[tuple[str, str], str] = {}


def register_declared_choice(name: str, value: str) -> None:
    hidden = hide_secrets(name, value)
    _declared_choices[name, value] = _declared_choices[name, hidden] = value


def restore_declared_choices(command: str) -> str:
    for (name, hidden), value in list(_declared_choices.items()):
        command = command.replace(shlex.quote(f"{name}={hidden}"), shlex.quote(f"{name}={value}"))
    return command


def hide_secrets(name: str, value: str) -> str:
    """Returns the value of the setting `name` with a reference in place of each secret."""
    if (name, value) in _declared_choices:
        return _declared_choices[name, value]
    hidden, copied_until = "", 0
    for start, end in find_secrets(name, value):
        if not REFERENCE.search(value, start, end):
            hidden += f"{value[copied_until:start]}${{{_store_secret(name, value[start:end])}}}"
            copied_until = end
    return hidden + value[copied_until:]


def hide_secrets_in_default(name: str, value: str) -> str:
    """A weak default, such as `postgres`, gets asterisks but no variable, so that it is not masked elsewhere."""
    for start, end in reversed(find_secrets(name, value)):
        secret = value[start:end]
        # A default has a variable of its own, or it would stand in for a secret that the user has not supplied.
        hidden = "***" if WEAK_SECRET.fullmatch(secret) else f"${{{_store_secret(f'default_{name}', secret)}}}"
        value = value[:start] + hidden + value[end:]
    return value


def hide_secrets_in_options(options: Iterable[str]) -> tuple[str, ...]:
    """Takes and returns settings as NAME=VALUE."""
    return tuple(map(_hide_in_option, options))


def hide_secrets_in_arguments(arguments: Sequence[str]) -> list[str]:
    """Returns a command line whose `--set` options have references, and whose addresses have no password."""
    hidden = []
    for previous, argument in itertools.pairwise(["", *arguments]):
        if previous == "--set":
            hidden.append(_hide_in_option(argument))
        elif argument.startswith("--set="):
            hidden.append(f"--set={_hide_in_option(argument.removeprefix('--set='))}")
        else:
            hidden.append(hide_login(argument) if "://" in argument else argument)
    return hidden


def reveal_secrets(name: str, value: str) -> str:
    """Undoes `hide_secrets`. Raises `UsageError` if a variable is not set."""
    return REFERENCE.sub(lambda match: _read_secret(name, match[1]), value)


def require_secrets(options: Iterable[str]) -> dict[str, str]:
    """Returns the variables that these NAME=VALUE settings need. Raises `UsageError` if one is not set."""
    return {
        variable: _read_secret(option.partition("=")[0], variable)
        for option in options
        for variable in REFERENCE.findall(option)
    }


def list_needed_variables(options: Iterable[str]) -> list[str]:
    return sorted({variable for option in options for variable in REFERENCE.findall(option)})


def describe_needed_secrets(options: Iterable[str]) -> str:
    """Returns a suffix for instructions that repeat a run with these settings."""
    variables = list_needed_variables(options)
    return f"; it needs {', '.join(variables)} in the environment" if variables else ""


def list_known_secrets() -> frozenset[str]:
    """Returns those of settings, and those in the environment that nodes inherit."""
    choices = list_needed_variables(value for _, value in list(_declared_choices))
    secrets: set[str] = set()
    for name, value in os.environ.items():
        if not name.startswith(VARIABLE_PREFIX):
            secrets |= find_inherited_secrets(name, value)
        elif name not in choices:
            secrets.add(value)
    return frozenset(secrets)


def _hide_in_option(option: str) -> str:
    name, equals, value = option.partition("=")
    return f"{name}{equals}{hide_secrets(name, value)}"


def _store_secret(name: str, secret: str) -> str:
    """Returns the variable that now holds the secret. Further secrets of the same setting get numbered variables."""
    if "\0" in secret:
        raise UsageError(f"the setting {name} must not contain a NUL character")
    stem = VARIABLE_PREFIX + convert_to_snake_case(name).upper()
    variable, number = stem, 1
    while os.environ.setdefault(variable, secret) != secret:
        number += 1
        variable = f"{stem}_{number}"
    return variable


def _read_secret(name: str, variable: str) -> str:
    if variable not in os.environ:
        raise UsageError(
            f"the setting {name} has a secret, which Splitbrain does not store:"
            f" supply it with `export {variable}=...`, and repeat this command"
        )
    return os.environ[variable]
