"""How long a client waits for the slow operations on agents."""

RELOAD_S = 180.0  # includes the time to compile a new component
LIBRARIES_S = 3_900.0  # longer than pip may take
INSTALL_S = 600.0  # a test run and a start, possibly queued behind another install
