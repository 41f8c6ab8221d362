"""The history of results: what each night has run and found, by combination and build."""
