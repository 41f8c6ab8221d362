"""Names crashes as earlier releases did, from their raw output. Nothing here may be improved."""
