"""The entry point of both ends of a microVM: `python -I -S launch.py host` or `guest`."""

import os
import sys

sys.path.append(os.path.dirname(os.path.dirname(os.path.dirname(os.path.abspath(__file__)))))

if __name__ == "__main__":
    from sandbox.microvm.plan import MachinePlan

    if sys.argv[1] == "host":
        from sandbox.microvm.host import main
    else:
        from sandbox.microvm.guest import main
    sys.exit(main(MachinePlan.read()))
