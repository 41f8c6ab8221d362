"""The client processes, which run an adapter's operations."""
