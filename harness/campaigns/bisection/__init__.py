"""Finds the commit that introduced a failure or a slowdown, for `bisect` and for a campaign's night."""
