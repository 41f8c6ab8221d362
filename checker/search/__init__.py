"""Contains the general algorithms that search for a linearization of the operations on one object."""
