"""Splitbrain as it is installed. In a clone, its packages are links to the folders at the root."""
