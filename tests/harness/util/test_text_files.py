"""Tests that each kind of file that users write is read as Windows saves it."""

import sys

import msgspec
import pytest

from splitbrain.checker import ModelError
from splitbrain.checker.user_models import load_model, load_user_module
from splitbrain.harness.adapters.loader import AdapterChoice, load_adapter_and_call_prepare
from splitbrain.harness.adapters.preparation import dependencies
from splitbrain.harness.campaigns.config import read_campaign
from splitbrain.harness.campaigns.known_failures import read_known_failures
from splitbrain.harness.commands.repeat import read_published_bug_report
from splitbrain.harness.failures.replay_scenario_loader import decode_json_file
from splitbrain.harness.failures.schedule_file import _read_entries
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.text_files import read_user_json

ADAPTER = """from splitbrain.systems import System
class Store(System):
    settings = {"first_start": "é"}
"""
FILES = {
    "campaign": ('name = "a" # é\n', read_campaign),
    "known": ("# é\nfailure = []\n", read_known_failures),
    "report": (
        'title = "é"\nurl = ""\npublished = 2020-01-01\nclaim = [{says = "a", untried = "b"}]\n',
        read_published_bug_report,
    ),
    "scenario": ('{"a": "é"}\n', lambda path: decode_json_file(path, dict)),
    "schedule": ("[]\n", lambda path: _read_entries(path, "")),
    "model": ('NAME = "é"\n', lambda path: load_user_module(path).NAME),
    "adapter": (ADAPTER, lambda path: load_adapter_and_call_prepare(AdapterChoice(str(path)))),
    "libraries": (
        '# /// script\n# dependencies = ["a"]\n# ///\nfrom splitbrain.protocols import S3\n',
        lambda path: dependencies.install_adapter_libraries(path, print),
    ),
}


@pytest.fixture(autouse=True)
def isolate(monkeypatch):
    monkeypatch.setattr(sys, "path", list(sys.path))
    monkeypatch.setattr(dependencies, "install_libraries", lambda libraries, *_: libraries)


@pytest.mark.parametrize("kind", FILES)
def test_all_unicode_encodings_give_the_same_result(tmp_path, kind):
    text, read = FILES[kind]
    path = tmp_path / "file.py"
    path.write_text(text, encoding="utf-8")
    expected = read(path)
    for encoding in ("utf-8", "utf-16-le", "utf-16-be", "utf-32-le", "utf-32-be"):
        for mark in ("", "\ufeff"):
            path.write_text(mark + text, encoding=encoding, newline="\r\n")
            assert read(path) == expected, (encoding, mark)


@pytest.mark.parametrize("kind", ["campaign", "known", "report", "scenario", "schedule", "libraries"])
def test_another_encoding_is_explained(tmp_path, kind):
    path = tmp_path / "file.py"
    path.write_text('\n"é"', encoding="cp1252")
    with pytest.raises(UsageError, match="line 2 has the byte 0xe9; save the file as UTF-8"):
        FILES[kind][1](path)


@pytest.mark.parametrize(
    "text, message",
    [
        ('[\r\n{"é": "ééééééééé"},\r\n{"a": 1,}\r\n]', r"trailing comma in object \(line 3\)$"),
        ('[\n{"a": 1}\n{"a": 2}\n]', r"\(line 3\)$"),
        ("[\n// a comment\n]", r"\(line 2\)$"),
        ("[\n1\n]", r"Expected `object`, got `int` - at `\$\[0\]`$"),
    ],
)
def test_json_syntax_error_names_its_line(tmp_path, text, message):
    (tmp_path / "file.json").write_bytes(text.encode("utf-16"))
    with pytest.raises(msgspec.DecodeError, match=message):
        read_user_json(tmp_path / "file.json", list[dict])


def test_model_in_another_encoding_is_explained(tmp_path):
    (tmp_path / "model.py").write_text('\n"é"', encoding="cp1252")
    with pytest.raises(ModelError, match="line 2 has the byte 0xe9; save the file as UTF-8"):
        load_model(str(tmp_path / "model.py"))
