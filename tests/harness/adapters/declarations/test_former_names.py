"""A file with a name that Splitbrain no longer has is refused, with the name that replaces it."""

import pytest

from splitbrain.harness.adapters.api import System
from splitbrain.harness.adapters.declarations.former_names import ADAPTER_MEMBERS
from splitbrain.harness.adapters.loader import AdapterChoice, AdapterError, load_adapter, read_capabilities
from splitbrain.harness.config.user_workloads import UserWorkloadError, register_workload_file


def make_adapter(**members):
    return type("Mine", (System,), {"__module__": __name__, **members})()


@pytest.mark.parametrize("name, current", ADAPTER_MEMBERS.items())
def test_former_member_is_refused(name, current):
    with pytest.raises(AdapterError, match=f"rename Mine.{name} to {current}"):
        read_capabilities(make_adapter(**{name: 2}))


def test_former_attribute_of_an_instance_is_refused():
    adapter = make_adapter(time_scale=2)
    assert read_capabilities(adapter).time_scale == 2
    adapter.tempo = 3
    with pytest.raises(AdapterError, match="to time_scale"):
        read_capabilities(adapter)


def test_members_may_only_read_a_set():
    methods = {"members": lambda *_: None, "change_members": lambda *_: None}
    read_capabilities(make_adapter(cluster_members=lambda *_: None, **methods))
    with pytest.raises(AdapterError, match="to cluster_members"):
        read_capabilities(make_adapter(**methods))


@pytest.mark.parametrize(
    "line, advice",
    [
        ("from splitbrain.systems import Doubt", "rename Doubt to OutcomeUnknown"),
        ("from splitbrain.harness.systems.etcd import Etcd", "to splitbrain.stores"),
        ("from splitbrain.harness.engine import loop", "public-names.toml"),
        ("import splitbrain.systems as s; s.Differs", "rename Differs to CasMismatch"),
        ("import no_such_library", "name its package"),
    ],
)
def test_former_import_is_explained(tmp_path, monkeypatch, line, advice):
    monkeypatch.syspath_prepend(tmp_path)
    (file := tmp_path / "store.py").write_text(line)
    with pytest.raises(AdapterError, match=advice):
        load_adapter(AdapterChoice(file=str(file)))


@pytest.mark.parametrize(
    "fields, advice",
    [
        ("says='mine'", "rename says to description"),
        ("model='work-queue'", "needs final_phase=QueueDrain, from splitbrain.workloads.queues"),
        ("adapter_methods={'write': 'ordered-put'}", "'ordered-put', which is a built-in request"),
    ],
)
def test_workload_that_would_run_otherwise_is_refused(tmp_path, fields, advice):
    (file := tmp_path / "mine.py").write_text(
        "from msgspec.structs import replace\nfrom splitbrain.workloads.catalog import WORKLOADS\n"
        f"MINE = replace(WORKLOADS['register'], name='mine', {fields})"
    )
    with pytest.raises(UserWorkloadError, match=advice):
        register_workload_file(str(file))
