"""The sandbox, which runs agents and controls what they may do. Start with `gate.py`.

An agent's code runs in a jailed process (`runtimes/`) and can only make host calls (`hostcall.py`).
The gate checks each call against the owner's `rules/`. An allowed call is audited, then performed
by one of the `capabilities/` through the interfaces in `ports.py`. Worker processes import this
package, so this file must not import any submodule.
"""

import sys

# This package would shadow a user's own `sandbox` directory that has no __init__.py, so keep that
# directory's modules importable.
if not sys.flags.safe_path and (_own := f"{sys.path[0] or '.'}/{__name__}") not in __path__:
    __path__.append(_own)
