"""Users' subclasses of shipped adapters keep working when those gain features."""

from splitbrain.harness.adapters.loader import read_capabilities
from splitbrain.harness.adapters.stores.etcd import Etcd


def test_a_subclass_that_writes_elsewhere_does_not_inherit_delete():
    class Prefixed(Etcd):
        def write(self, node, key, value):
            super().write(node, f"app/{key}", value)

    class Complete(Prefixed):
        def delete(self, node, key):
            super().delete(node, f"app/{key}")

    class Slower(Etcd):
        time_scale = 2

    assert [
        "delete" in read_capabilities(adapter_class()).methods for adapter_class in (Prefixed, Complete, Slower)
    ] == [
        False,
        True,
        True,
    ]


def test_settings_are_not_varied_if_a_subclass_keeps_them_from_etcd():
    class Debugging(Etcd):
        def environment(self, node):
            return {"NAME": node.name}

    class Slower(Etcd):
        time_scale = 2

    assert not read_capabilities(Debugging()).varied
    assert read_capabilities(Slower()).varied
