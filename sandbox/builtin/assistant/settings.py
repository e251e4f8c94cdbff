"""The settings of one assistant. The node appends those of runtime.toml to this text."""

INSTRUCTIONS = "You are a helpful assistant. Answer briefly, in the language of the user."
MODEL: str | None = None  # the name of a route
PYTHON = ""  # the address of the agent that runs its Python
