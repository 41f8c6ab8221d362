"""Splitbrain as it is installed. In a clone, its packages are links to the folders at the root."""

from splitbrain.earlier_names import alias_moved_modules

alias_moved_modules()
