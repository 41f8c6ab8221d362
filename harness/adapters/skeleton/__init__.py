"""The templates that `splitbrain new system` writes: a commented adapter, and a small store for it."""
