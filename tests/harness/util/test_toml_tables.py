"""Tests that editing an array of tables keeps what a user has written."""

import tomllib

import pytest

from splitbrain.harness.util.toml_tables import append_table, edit_tables

TEXT = """\
# the file

[[t]]
a  =  1  # why
seen.faults = ["kill"]
seen.requests = ["read"]

# about the second
[[t]]
a = 2

# about the third
[[t]]
a = 3
# the end
"""


def test_tables_without_changes_stay_as_they_are():
    assert edit_tables(TEXT, "t", [{}, {}, {}]) == TEXT


def test_new_key_stays_above_the_comment_of_the_next_table():
    edited = edit_tables(TEXT, "t", [{}, {"b": [{"c": {"d": 1}}]}, {}])
    assert edited.index("b = [") < edited.index("# about the third")
    assert tomllib.loads(edited)["t"][1] == {"a": 2, "b": [{"c": {"d": 1}}]}


@pytest.mark.parametrize("seen", [None, {"faults": ["power"]}])
def test_dotted_keys_are_replaced_together(seen):
    edited = edit_tables(TEXT, "t", [{"a": 5, "seen": seen, "z": True}, {}, {}])
    assert tomllib.loads(edited)["t"] == [{"a": 5, "z": True} | ({"seen": seen} if seen else {}), {"a": 2}, {"a": 3}]
    assert "# why" in edited


@pytest.mark.parametrize("kept", [(), (1,), (2,), (1, 3), (2, 3)])
def test_removed_table_takes_no_other_comment_with_it(kept):
    edited = edit_tables(TEXT, "t", [{} if a in kept else None for a in (1, 2, 3)])
    assert all(comment in edited for comment in ("# the file", "# about the second", "# about the third", "# the end"))
    assert [table["a"] for table in tomllib.loads(append_table(edited, "t", {"a": 4}))["t"]] == [*kept, 4]


def test_any_text_survives():
    text = 'a\x7f\x1b\x00"\\\n\N{EM DASH}'
    assert tomllib.loads(append_table("", "t", {"a": text, "b": [text]})) == {"t": [{"a": text, "b": [text]}]}


def test_comment_after_a_nested_table_stays():
    text = "[[t]]\n[[t.rates]]\nruns = 1\n\n# about the next\n[[t]]\na = 2\n"
    edited = edit_tables(text, "t", [{"rates": [{"runs": 2}]}, {}])
    assert "# about the next\n[[t]]" in edited
    assert tomllib.loads(edited)["t"] == [{"rates": [{"runs": 2}]}, {"a": 2}]
