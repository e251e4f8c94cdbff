"""``python -m akshi_mesh`` is ``akshi-node``."""

import sys
from pathlib import Path

# `python -m` puts the current directory first in `sys.path`, so a `click.py` in that directory
# would run in place of the real one. Keep the entry only if this package was found through it.
if not sys.flags.safe_path and Path(sys.path[0]) != Path(__file__).parent.parent:
    del sys.path[0]

from akshi_mesh.program.main import main

if __name__ == "__main__":
    sys.exit(main())
