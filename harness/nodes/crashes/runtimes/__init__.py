"""One reader for the crash reports of each runtime."""
