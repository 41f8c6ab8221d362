"""Loads the user-defined model class that is given with `--model FILE.py:Name`."""

from __future__ import annotations

import re
import sys
from importlib.machinery import ModuleSpec, SourceFileLoader
from importlib.util import module_from_spec
from pathlib import Path
from types import ModuleType
from typing import Any

from .models.base import Model, ModelError
from .models.user_model_validation import describe_exception, validate_model_instance
from .text_decoding import NotTextError, decode_text

EXITED_WHILE_LOADING = "ended the program while it was loaded: put what it runs under if __name__ == '__main__'"
_FILE_REFERENCE = re.compile(r"(?P<file>.+\.py)(?::(?P<name>\w+))?")


def is_model_file_path(name: str) -> bool:
    """Checks whether a name has the form FILE.py or FILE.py:Name."""
    return _FILE_REFERENCE.fullmatch(name) is not None


def load_model(name: str) -> Model:
    """Returns the model that FILE.py:Name refers to, or the only model in FILE.py.

    Raises `ModelError` if the file cannot be loaded or has no such model.
    """
    match = _FILE_REFERENCE.fullmatch(name)
    assert match is not None
    file = match["file"]
    module = _load_model_file(Path(file))
    classes = {
        member.__name__: member
        for member in vars(module).values()
        if isinstance(member, type) and member.__module__ == module.__name__
    }
    model_names = [class_name for class_name, cls in classes.items() if issubclass(cls, Model)]
    class_name = match["name"]
    if not class_name and len(model_names) == 1:
        class_name = model_names[0]
    if class_name not in classes:
        raise _missing_class_error(file, class_name, model_names)
    if not issubclass(classes[class_name], Model):
        raise ModelError(
            f"the class {class_name} of {file} does not inherit from the Model of this checker: "
            f"expected from {__package__} import Model"
        )
    return _instantiate_model(classes[class_name], file)


def _missing_class_error(file: str, class_name: str | None, model_names: list[str]) -> ModelError:
    problem = file
    if class_name:
        problem += f" has no class {class_name}"
    available = "it has no class that inherits from Model"
    if model_names:
        available = f"its models are {', '.join(model_names)}"
    return ModelError(f"{problem}: {available}; expected --model {file}:Name")


def _load_model_file(file: Path) -> ModuleType:
    """Like `load_user_module`, but turns every failure into a `ModelError`."""
    if not file.is_file():
        raise ModelError(f"there is no file {file}: expected --model FILE.py:Name with the file of your model")
    try:
        return load_user_module(file)
    except SyntaxError as error:
        raise ModelError(f"{file} is not valid Python: {error.msg} (line {error.lineno})") from None
    except NotTextError as error:
        raise ModelError(f"{file} is {error}") from None
    except SystemExit:
        raise ModelError(f"{file} {EXITED_WHILE_LOADING}") from None
    except Exception as error:
        raise ModelError(f"{file} can't be loaded: {describe_exception(error)}") from error


def load_user_module(file: Path) -> ModuleType:
    """Executes a user's file and returns it as a module. Exceptions from the file propagate.

    Like a script, the file can import the other files in its directory.
    """
    file = file.resolve()
    name = f"own_{file.stem}"
    module = module_from_spec(ModuleSpec(name, SourceFileLoader(name, str(file))))  # Tracebacks need a loader.
    module.__file__ = str(file)
    # The dataclass decorator looks the module up in `sys.modules`, so it must be registered there.
    sys.modules[module.__name__] = module
    if str(file.parent) not in sys.path:
        sys.path.append(str(file.parent))
    code = compile(decode_text(file.read_bytes()), file, "exec", dont_inherit=True)
    exec(code, vars(module))  # noqa: S102 - the user asked to run this file
    return module


def _instantiate_model(model_class: Any, file: str) -> Model:
    try:
        model: Model = model_class()
    except Exception as error:
        raise ModelError(
            f"{file}:{model_class.__name__} can't be made without arguments: {describe_exception(error)}"
        ) from error
    model.name = model.name or model_class.__name__
    validate_model_instance(model)
    return model
