"""Implements the web server behind `splitbrain serve`."""
