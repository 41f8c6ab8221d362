"""Has one module for each `splitbrain` command, and their shared helpers. Only the requested command is imported.

A command's module defines its help text as `HELP`. `COMMANDS` in `harness/__main__.py` names its entry point. Typer
derives the command's arguments and options from the parameters of that function.
"""
