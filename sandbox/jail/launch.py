"""The entry point of the launcher: `python -I -S launch.py …`.

It runs without `site`, which would take most of the start time, so it adds its own package to the
path.
"""

import os
import sys

sys.path.append(os.path.dirname(os.path.dirname(os.path.dirname(os.path.abspath(__file__)))))

from sandbox.jail.launcher import main

if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
