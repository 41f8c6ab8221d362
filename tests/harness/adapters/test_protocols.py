"""Tests the adapter protocols at run time. `tests/test_installed.py` tests what mypy makes of them."""

import inspect
import subprocess
import sys
from pathlib import Path

import pytest

from splitbrain import stores, systems
from splitbrain.harness.adapters.loader import read_capabilities
from splitbrain.harness.adapters.preparation.dependencies import install_adapter_libraries
from splitbrain.harness.adapters.protocols.declaration import DECLARED_METHODS
from splitbrain.harness.adapters.shipped import ADAPTERS_FOLDER, SHIPPED_ADAPTERS
from splitbrain.harness.util.errors import UsageError
from splitbrain.workloads.catalog import WORKLOADS
from tests.support.source_tree import ROOT

# Otherwise, several workers would install the same libraries at once.
pytestmark = pytest.mark.xdist_group("adapter libraries")

PROTOCOLS = [getattr(systems, name) for name in systems.__all__ if name.startswith("Supports")]
METHODS = {name for methods in DECLARED_METHODS.values() for name in methods}
CHECKED_BY_SYSTEM = {"read", "write", "cas", "delete", "append", "elements", "transact", "is_leader"}
SHIPPED_WORKLOADS = tuple(WORKLOADS.values())


def test_every_protocol_is_exported_and_documented() -> None:
    assert set(PROTOCOLS) == set(DECLARED_METHODS)
    manual = "".join((ROOT / "docs/reference" / page).read_text() for page in ("adapters.md", "clusters.md"))
    assert [protocol for protocol in PROTOCOLS if f"`{protocol.__name__}`" not in manual] == []


def test_every_operation_of_a_shipped_workload_is_declared() -> None:
    needed = {workload.asked(f).replace("-", "_") for workload in SHIPPED_WORKLOADS for f in workload.kinds}
    assert needed - METHODS == set()


@pytest.mark.parametrize("bases", [(systems.System,), (systems.System, *PROTOCOLS), (*PROTOCOLS, systems.System)])
def test_declarations_are_not_implementations(bases: tuple[type, ...]) -> None:
    class Store(*bases):
        def read(self, node, key):
            return None

    capabilities = read_capabilities(Store())
    assert capabilities.methods == ("read",)
    assert not capabilities.has_leader
    assert not capabilities.has_local_state
    assert {name for name in METHODS if hasattr(Store(), name)} == {"read"}


def test_protocol_hides_nothing_of_a_later_base_class() -> None:
    class Base(systems.System):
        def __init__(self):
            self.term = 7

        def is_leader(self, node):
            return self.term

    class Store(systems.SupportsLeader, Base):
        pass

    assert Store().is_leader(None) == 7


@pytest.mark.parametrize("name", SHIPPED_ADAPTERS)
def test_shipped_adapter_is_public_and_names_its_protocols(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    shipped = SHIPPED_ADAPTERS[name]
    try:
        monkeypatch.syspath_prepend(install_adapter_libraries(ADAPTERS_FOLDER / shipped.file, print))
    except UsageError as error:
        pytest.skip(str(error))
    assert shipped.class_name in stores.__all__
    adapter_class = getattr(stores, shipped.class_name)
    assert Path(inspect.getfile(adapter_class)).samefile(ADAPTERS_FOLDER / shipped.file)
    declared = {method for base in adapter_class.__mro__ for method in DECLARED_METHODS.get(base, ())}
    assert declared == METHODS.intersection(dir(adapter_class)) - CHECKED_BY_SYSTEM


def test_importing_one_store_imports_no_other() -> None:
    script = (
        "import sys; from splitbrain.stores import Etcd; print(*(name for name in sys.modules if '.stores.' in name))"
    )
    output = subprocess.check_output([sys.executable, "-c", script], text=True)
    assert output.split() == [stores.Etcd.__module__]


def test_unknown_store_lists_the_known_ones() -> None:
    with pytest.raises(AttributeError, match="it has Etcd, "):
        _ = stores.Etdc
