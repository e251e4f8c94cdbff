"""The built-in agent that runs model-written Python. It cannot be granted any capability."""
