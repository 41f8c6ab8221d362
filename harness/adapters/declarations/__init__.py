"""What an adapter can declare, and how each declaration is read and validated."""
