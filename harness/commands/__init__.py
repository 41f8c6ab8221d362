"""Has one module for each `splitbrain` command, and their shared helpers. Only the requested command is imported."""
