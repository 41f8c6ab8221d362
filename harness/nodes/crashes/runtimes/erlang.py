"""Reads why Erlang's virtual machine has ended, and the crash reports of its processes."""

from __future__ import annotations

import re

from splitbrain.harness.nodes.crashes.record import Crash, CrashKind, Frame
from splitbrain.harness.nodes.crashes.runtimes.runtime import LogPattern, Runtime, choose_origin, match_stack
from splitbrain.harness.util.secrets.masking import mask_strong_secrets

# A frame is a term, such as {kv_log,load,2,[{file,"kv_log.erl"},{line,41}]}, or formatted, as kv_log:load/2.
TERM_FRAME = re.compile(
    r"\{(?P<module>\w+|'[\w.]+'),\s*(?P<name>\w+|'[^']+'),\s*(?:\d+|\[(?:(?!\{file,)[^\0]){0,2000}?\]),\s*"
    r"\[(?:\]|\{error_info|\{_\}|\{file,\s*\\?\"(?P<file>[^\"\\]*)\\?\"\},\s*\{line,(?P<line>\d+))"
)
FORMATTED_FRAME = re.compile(
    r"(?:in function |in call from|clause matching)\s+(?P<module>[\w.']+):(?P<name>\w+|'[^']+')[/(]"
    r"(?:.*\((?P<file>\S+?)(?:, line |:)(?P<line>\d+)\))?"
)
STANDARD = re.compile(
    r"(erlang|erl_\w+|erts_\w+|init|lists|maps|dict|sets|queue|array|gb_\w+|binary|string|d?ets|file|prim_\w+|io\w*|gen"
    r"|gen_\w+|proc_lib|proplists|supervisor|application\w*|logger\w*|lager\w*|Elixir\.(Enum|Map|List|File|GenServer))$"
)
ATOM = re.compile(r"(?<![\w@.\"])[a-z][a-z_A-Z]*(?![\w@.\"])")
MAX_GIST_ATOMS = 3


def read(text: str) -> Crash:
    # A stack is the second element of {Reason, Stack}.
    starts = (start.end() for start in re.finditer(r",\s*\[(?=\{)", "\n".join(text.split("\n", 12)[:12])))
    start = next((start for start in starts if TERM_FRAME.match(text, start)), None)
    if start is not None:
        matches = match_stack(TERM_FRAME, text[start:], within_lines=0)
        gist = [" ".join(ATOM.findall(mask_strong_secrets(_find_last_term(text[:start])))[:MAX_GIST_ATOMS])]
    else:
        matches = match_stack(FORMATTED_FRAME, text, within_lines=12)
        gist = re.findall(r"exception (?:error|exit|throw): [a-z_ ]*(?:\{\w+(?:,[a-z_]+)?\}?)?", text)[:1]
    stack = tuple(map(_make_frame, matches))
    if not stack:
        return Crash()
    return Crash(message=gist[0] if gist and start is None else "", gist=tuple(gist), stack=stack)


def _find_last_term(text: str) -> str:
    """Returns what follows the last brace that is still open."""
    depth = 0
    for index in reversed(range(len(text))):
        depth += (text[index] == "}") - (text[index] == "{")
        if depth < 0:
            return text[index:]
    return text


def _make_frame(match: re.Match[str]) -> Frame:
    module, name = match["module"].strip("'"), re.sub(r"^-(\w+)/.*", r"\1", match["name"].strip("'"))
    place = f"{match['file']}:{match['line']}" if match["file"] else ""
    return Frame(f"{module}:{name}", place, choose_origin(runtime=STANDARD.match(module)))


ERLANG = Runtime(
    re.compile(r"^(\{\")?(Kernel pid terminated|init terminating in do_boot|Runtime terminating during boot)"),
    read,
    patterns=(
        LogPattern(b"{assert", r".*(?:exception error: |\*\* \{+)\{assert\w*,\s*\[\{module,"),
        LogPattern(b"Kernel pid terminated ", r"Kernel pid terminated \(", may_be_deliberate=True, announces_exit=True),
        LogPattern(
            b"Crash dump is being written",
            r"Crash dump is being written to: ",
            may_be_deliberate=True,
            announces_exit=True,
        ),
    ),
    kind=CrashKind.DELIBERATE_EXIT,
)
