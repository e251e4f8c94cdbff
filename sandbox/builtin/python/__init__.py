"""The agent that runs the Python of a model. It can have no right."""
