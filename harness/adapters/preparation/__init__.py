"""Makes a store ready to start: libraries, executables, builds and images."""
