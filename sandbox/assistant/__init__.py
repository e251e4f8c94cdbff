"""The assistant's part of the sandbox, without I/O. Start with its host calls, in `calls/`."""
