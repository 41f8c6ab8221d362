"""The name under which earlier releases installed `splitbrain.checker`."""

from typing import Any

import splitbrain.checker
from splitbrain.checker import *  # noqa: F403 -- whatever the package hands on
from splitbrain.checker import __all__ as __all__
from splitbrain.earlier_names import alias_top_level_package

alias_top_level_package(__name__)


def __getattr__(name: str) -> Any:
    """Modules of the package, which were attributes of it, too."""
    return getattr(splitbrain.checker, name)
