"""Models of a user's own, found by the file and the class that `--model FILE.py:Name` names."""

from __future__ import annotations

import re
import sys
from pathlib import Path
from types import ModuleType
from typing import Any

from .models.base import Model, ModelError
from .models.user_model_guard import describe_exception, require_model

EXITED_WHILE_LOADING = "ended the program while it was loaded: put what it runs under if __name__ == '__main__'"
_NAME = re.compile(r"(?P<file>.+\.py)(?::(?P<name>\w+))?")


def is_file_reference(name: str) -> bool:
    """Whether a name of a model is that of a file."""
    return _NAME.fullmatch(name) is not None


def load_model(name: str) -> Model:
    """The model that `FILE.py:Name` names, or the only one of FILE.py. Raises `ModelError`."""
    match = _NAME.fullmatch(name)
    assert match is not None
    file = match["file"]
    module = _loaded(Path(file))
    own = {
        each.__name__: each
        for each in vars(module).values()
        if isinstance(each, type) and each.__module__ == module.__name__
    }
    models = [each for each, made in own.items() if issubclass(made, Model)]
    wanted = match["name"] or (models[0] if len(models) == 1 else None)
    if wanted is None or wanted not in own:
        has = f"its models are {', '.join(models)}" if models else "it has no class that inherits from Model"
        raise ModelError(f"{file}{f' has no class {wanted}' if wanted else ''}: {has}; expected --model {file}:Name")
    made = own[wanted]
    if not issubclass(made, Model):
        raise ModelError(
            f"the class {wanted} of {file} does not inherit from the Model of this checker: expected from {__package__} import Model"
        )
    return _made(made, file)


def _loaded(file: Path) -> ModuleType:
    if not file.is_file():
        raise ModelError(f"there is no file {file}: expected --model FILE.py:Name with the file of your model")
    try:
        return load_user_module(file)
    except SyntaxError as error:
        raise ModelError(f"{file} is not valid Python: {error.msg} (line {error.lineno})") from None
    except SystemExit:
        raise ModelError(f"{file} {EXITED_WHILE_LOADING}") from None
    except Exception as error:
        raise ModelError(f"{file} can't be loaded: {describe_exception(error)}") from error


def load_user_module(file: Path) -> ModuleType:
    """A user's file as a module; what stands beside it can be imported, as if it were started. Raises whatever it raises."""
    file = file.resolve()
    module = ModuleType(f"own_{file.stem}")
    module.__file__ = str(file)
    sys.modules[module.__name__] = module  # dataclasses look for it there
    if str(file.parent) not in sys.path:
        sys.path.append(str(file.parent))
    exec(compile(file.read_bytes(), file, "exec", dont_inherit=True), vars(module))  # noqa: S102 - what the user asked for
    return module


def _made(made: Any, file: str) -> Model:
    try:
        model: Model = made()
    except Exception as error:
        raise ModelError(
            f"{file}:{made.__name__} can't be made without arguments: {describe_exception(error)}"
        ) from error
    model.name = model.name or made.__name__
    require_model(model)
    return model
