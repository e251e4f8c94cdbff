"""Default assistant settings. The node appends overrides from runtime.toml to this module."""

INSTRUCTIONS = "You are a helpful assistant. Answer briefly, in the language of the user."
MODEL: str | None = None  # the name of a route
PYTHON = ""  # the address of the agent that runs its Python
SUMMARIZE = False  # old turns are summarized instead of dropped
SHOW_STEPS = False  # each tool call is reported as a step
LONG_JOBS = False  # a task has no token or turn limit
GRANT_TOOLS = False  # granted folders, hosts, agents and skills give the model tools
MEMORY = False  # facts are remembered across conversations
