"""Times every command and the Python API, beside an earlier release and Porcupine."""
