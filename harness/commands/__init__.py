"""Has one module for each `splitbrain` command, and their shared helpers. Only the requested command is imported.

`COMMANDS` in `harness/__main__.py` names each command's entry point, which gets the options that the command's module
in `declarations/` declares.
"""
