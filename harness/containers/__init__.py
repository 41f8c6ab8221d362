"""The connection to Docker, and the images in which nodes run."""
