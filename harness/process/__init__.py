"""Linux process handling: init, process trees, seccomp, RPC to daemons, and fake time."""
