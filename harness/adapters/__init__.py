"""The adapter API, the loader of adapters, and the client processes that run them."""
