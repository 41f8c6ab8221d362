"""The fast reader of JSON lines, EDN and Jepsen's logs. `reader.py` has the overview."""
