"""Carry large parts of tasks and answers as blobs."""
