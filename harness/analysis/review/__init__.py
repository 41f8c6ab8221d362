"""The one step that lowers findings, or files them under others. The checks know nothing of it."""
