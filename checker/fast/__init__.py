"""Near-linear algorithms for specific data types. Each module states its theorem and checks its precondition."""
