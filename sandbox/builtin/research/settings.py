"""Default research settings. The node appends overrides from runtime.toml to this module."""

MODEL: str | None = None  # the name of a route
SEARCH_KIND = ""  # "searxng" or "brave"
SEARCH_URL = ""
