"""Exact linearizability search for one object: the integer encoding, the reductions and the search algorithms."""
