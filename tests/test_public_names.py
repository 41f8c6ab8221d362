"""Pins the Python names that docs/stability.md promises, so that none is removed or added by accident."""

import importlib
import tomllib

import pytest

from tests.support.source_tree import ROOT

PUBLIC_NAMES = tomllib.loads((ROOT / "docs/reference/public-names.toml").read_text(encoding="utf-8"))


@pytest.mark.parametrize("module_name", PUBLIC_NAMES)
def test_module_offers_exactly_the_listed_names(module_name: str) -> None:
    module, names = importlib.import_module(module_name), PUBLIC_NAMES[module_name]
    assert set(getattr(module, "__all__", names)) == set(names)
    for name in names:
        try:
            getattr(module, name)
        except ModuleNotFoundError as error:
            if not error.name or error.name.startswith("splitbrain"):  # Only a store's client library may be missing.
                raise
