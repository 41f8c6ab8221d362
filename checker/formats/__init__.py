"""Reads and writes histories in all supported file formats."""
