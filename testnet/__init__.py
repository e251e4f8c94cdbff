"""Run several nodes on one machine, for demos, agent development and this project's tests.

Start with `processes.py`, which launches real node processes. `mesh.py` adds failure injection for
the `testnet` commands and the pytest fixture, and `tour/` is `make demo`. `world/` is a
deterministic simulator: it runs the real engines of many nodes in one process, on virtual time and
with seeded faults, and checks invariants after every step.
"""

# Importing akshi_mesh also keeps a user's sync.py from shadowing our package.
from akshi_mesh.installation.distributions import require_full_package

require_full_package("testnet")
