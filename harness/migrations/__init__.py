"""Converts what earlier releases have stored. Nothing else knows an earlier format, and only loaders call it."""
