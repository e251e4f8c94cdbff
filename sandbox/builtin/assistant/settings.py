"""Default assistant settings. The node appends overrides from runtime.toml to this module."""

INSTRUCTIONS = "You are a helpful assistant. Answer briefly, in the language of the user."
MODEL: str | None = None  # the name of a route
PYTHON = ""  # the address of the agent that runs its Python
