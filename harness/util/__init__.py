"""Contains small helpers that the whole harness shares: errors, files, signals, progress, text and statistics."""
