"""Write, read and share signed entries."""
