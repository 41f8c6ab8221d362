"""The adapter API, the adapter loader, and the client processes that run adapters."""
