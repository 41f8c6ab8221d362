"""An adapter's optional declarations are validated when it is loaded, and reach the operator."""

import textwrap

import pytest

from splitbrain.harness.adapters.admin_method_calls import OperatorCalls
from splitbrain.harness.adapters.catalog import find_and_set_up_adapter
from splitbrain.harness.adapters.loader import AdapterChoice, AdapterError, load_adapter_and_call_prepare

HEAD = """
from splitbrain.systems import System

class Store(System):
    settings = {"count": 1000, "mode": ("fast", "safe"), "pause": 0.5}

    def compact(self, node): ...
    def read(self, node, key): ...
"""
COMPLETE = """
varied = {"count": (1, 10), "mode": ["safe"], "pause": (0, 0.1)}
maintenance = ("compact",)
log_errors = ["corrupt"]
log_ignore = ("harmless .* panic",)

def local_state(self, node): ...
"""


def write_adapter(folder, body):
    file = folder / "store.py"
    file.write_text(HEAD + textwrap.indent(body, "    "))
    return str(file)


def load_capabilities(folder, body):
    return load_adapter_and_call_prepare(AdapterChoice(write_adapter(folder, body))).capabilities


def test_declarations_are_copied_into_the_capabilities(tmp_path):
    capabilities = find_and_set_up_adapter(
        write_adapter(tmp_path, COMPLETE), "", {"cluster": "local"}, pytest.fail
    ).capabilities
    assert capabilities.varied == {"count": (1, 10), "mode": ("safe",), "pause": (0, 0.1)}
    assert capabilities.maintenance == ("compact",)
    assert (capabilities.log_errors, capabilities.log_ignore) == (("corrupt",), ("harmless .* panic",))
    assert capabilities.has_local_state


@pytest.mark.parametrize(
    "body, message",
    [
        ('varied = {"cont": (1, 2)}', "Store.varied names 'cont', which is not a setting"),
        ('varied = {"count": 5}', "must be a list of at least one value"),
        ('varied = {"count": ()}', "must be a list of at least one value"),
        ('varied = {"count": (1, "2")}', "must have the type int"),
        ('varied = {"count": (None,)}', "must be numbers, strings or booleans"),
        ('varied = {"mode": ("slow",)}', "settings allows only 'fast', 'safe'"),
        ('maintenance = ["compcat"]', r"there is no method compcat\(self, node\)"),
        ('maintenance = ["read"]', r"there is no method read\(self, node\)"),
        ("maintenance = [compact]", "must list the names of methods"),
        ('log_errors = ["("]', "is not a regular expression"),
        ("log_errors = [3]", "must list regular expressions"),
        ('log_ignore = ["panic|"]', "matches even an empty line"),
    ],
)
def test_a_wrong_declaration_is_refused(tmp_path, body, message):
    with pytest.raises(AdapterError, match=message):
        load_capabilities(tmp_path, body)


@pytest.mark.parametrize(
    "body",
    [
        "varied = True",
        'log_errors = "checksum mismatch"',
        "def __init__(self): self.log_ignore = 'debug'",
        "def maintenance(self, node): ...",
    ],
)
def test_declaration_of_the_wrong_type_is_an_error(tmp_path, body):
    with pytest.raises(AdapterError, match="it must be a"):
        load_capabilities(tmp_path, body)


def test_declaration_may_be_a_property(tmp_path):
    assert load_capabilities(tmp_path, "log_errors = property(lambda _: ['bad'])").log_errors == ("bad",)


def test_the_operator_distinguishes_completed_actions_from_failed_and_declined_ones(tmp_path):
    def call_adapter(node, method, seconds):
        if node == "n3":
            raise AdapterError("connection refused")
        results = {"compact": {"n1": None, "n2": False}, "local_state": {"n1": {b"a": b"7", "b": ["1"]}, "n2": 3}}
        return results[method][node]

    nodes = ("n1", "n2", "n3")
    operator = OperatorCalls(call_adapter, lambda: 0, pytest.fail, 1.0).make_operator(
        nodes, load_capabilities(tmp_path, COMPLETE)
    )
    assert operator.maintenance_actions == ("compact",)
    assert [operator.run_maintenance_action(node, "compact") for node in nodes] == [True, False, False]
    assert operator.recent_errors(["compact"]) == ["compact(n3) failed: connection refused"]
    assert [operator.fetch_local_state(node) for node in nodes] == [{"a": 7, "b": [1]}, None, None]
