"""Tests `--model FILE.py:Name`, which loads a user-defined model, and its error messages."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.checker.command_line import run_check

HISTORY = """{"process":0,"type":"invoke","f":"turn","value":3}
{"process":0,"type":"ok","f":"turn","value":3}
{"process":0,"type":"invoke","f":"look"}
{"process":0,"type":"ok","f":"look","value":RESULT}
"""
MODEL = """from splitbrain.checker import Model
from helpers_of_dial import FUNCTIONS

class Dial(Model):
    functions, init = FUNCTIONS, 0

    def step(self, state, op):
        if op.f == "turn":
            return (state + op.value) % 12
        return state if op.result == state else None
"""


@pytest.fixture(autouse=True)
def _working_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    Path("helpers_of_dial.py").write_text('FUNCTIONS = frozenset({"turn", "look"})\n')
    Path("dial.py").write_text(MODEL)
    Path("h").write_text(HISTORY.replace("RESULT", "3"))


@pytest.mark.parametrize("name", ["dial.py:Dial", "dial.py"])
@pytest.mark.parametrize("follow_flags", [[], ["--follow", "--idle", "0.1"]])
def test_model_from_a_file_checks_the_history(
    name: str, follow_flags: list[str], capsys: pytest.CaptureFixture[str]
) -> None:
    assert run_check(["h", "--model", name, *follow_flags]) == 0
    Path("h").write_text(HISTORY.replace("RESULT", "4"))
    assert run_check(["h", "--model", name, "--json", *follow_flags]) == 1
    assert '"model": "Dial"' in capsys.readouterr().out


@pytest.mark.parametrize(
    "text,name,message",
    [
        (MODEL, "none.py:Dial", "there is no file none.py: expected --model FILE.py:Name"),
        (MODEL, "dial.py:Dail", "dial.py has no class Dail: its models are Dial; expected --model dial.py:Name"),
        ("x = 1", "dial.py", "dial.py: it has no class that inherits from Model"),
        (
            "class Dial: pass",
            "dial.py:Dial",
            "does not inherit from the Model of this checker: expected from splitbrain",
        ),
        ("def f(:", "dial.py", "dial.py is not valid Python: invalid syntax (line 1)"),
        ("import nothing_of_the_kind", "dial.py", "ModuleNotFoundError: No module named 'nothing_of_the_kind'"),
        ("import sys; sys.exit(1)", "dial.py", "ended the program while it was loaded"),
        (MODEL.replace("step", "steps"), "dial.py", "has no step: expected step(self, state, op)"),
        (
            MODEL.replace("    functions", "    def __init__(self, x): pass\n    functions"),
            "dial.py",
            "without arguments",
        ),
    ],
)
def test_faulty_model_file_gives_a_clear_error(
    text: str, name: str, message: str, capsys: pytest.CaptureFixture[str]
) -> None:
    Path("dial.py").write_text(text)
    assert run_check(["h", "--model", name]) == 2
    output = capsys.readouterr()
    assert message in output.err
    assert output.out == ""


def test_init_option_is_rejected_for_a_user_defined_model(capsys: pytest.CaptureFixture[str]) -> None:
    assert run_check(["h", "--model", "dial.py", "--init", "3"]) == 2
    assert "--init works only with built-in models: set the value in the class of dial.py" in capsys.readouterr().err
