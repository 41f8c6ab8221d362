"""Tests that a repeated option adds to its list."""

import pytest
from typer.main import get_command

from splitbrain.harness.__main__ import build_app


@pytest.mark.parametrize(
    "line, name, expected",
    [
        ("triage --fixed a --fixed=b,c", "fixed", "a,b,c"),
        ("run --faults kill --time 5 --faults pause", "faults", "kill,pause"),
        ("run --workload set --workload append", "workload", "set,append"),
        ("run --nodes app=3 --nodes db=1", "nodes", "app=3,db=1"),
        ("compare a b --limit 10% --limit reads=5%", "limit", "10%,reads=5%"),
        ("run --nodes app=3,db=1 --nodes app=5", "nodes", "db=1,app=5"),
        ("run --nodes 3 --nodes 5", "nodes", "5"),
        ("run --faults none --faults kill", "faults", "kill"),
        ("run --build a --build b", "build", "b"),
        ("triage --note --fixed --fixed a", "fixed", "a"),
    ],
)
def test_only_lists_add_up(line, name, expected):
    command, *arguments = line.split()
    context = get_command(build_app([command])).commands[command].make_context(command, arguments)
    assert context.params[name] == expected
