"""Writes a campaign's results as HTML, Markdown, Parquet and JUnit XML."""
