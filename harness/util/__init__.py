"""Small shared helpers: errors, files, signals, progress, text and statistics."""
