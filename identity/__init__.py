"""Who a node is and whom it trusts: keys, DIDs, signed envelopes and permissions.

Start with `keys.py`, then `envelope.py` for signed messages and `trust.py` for the trust store.
Signed formats use the strict encoding in `cbor.py`. Only `files.py` touches the disk.
"""

import sys

# This package shadows a user's own `identity` directory if that has no __init__.py. Add the
# directory to our path, so that its modules can still be imported.
if not sys.flags.safe_path and (_own := f"{sys.path[0] or '.'}/{__name__}") not in __path__:
    __path__.append(_own)
