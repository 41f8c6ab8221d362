"""The name under which earlier releases installed `splitbrain.raftnode`."""

from splitbrain.earlier_names import alias_top_level_package

alias_top_level_package(__name__)
