"""The web server behind `splitbrain serve`."""
