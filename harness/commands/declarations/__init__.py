"""Declares each command's help text and options, so that `--help` and usage errors need not import the command.

A declaration has the name of its command's module. It defines `HELP`, and a named tuple such as `RunArgs`, from whose
fields typer derives the arguments and options. It may import only modules that load at once, such as
`harness/defaults.py`.
"""
