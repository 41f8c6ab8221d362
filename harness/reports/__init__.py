"""Reads the files of finished runs, and turns them into messages, tables and HTML pages. Nothing here starts a run."""
