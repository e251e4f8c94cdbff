"""Who a node is and whom it trusts: keys, DIDs, signed envelopes and permissions.

Start with `keys.py`, then `envelope.py` for signed messages and `trust.py` for the trust store.
Signed formats use the strict encoding in `cbor.py`. Only `files.py` touches the disk.
"""

import sys

# This package shadows a user's own `identity` directory if that has no __init__.py. Add the
# directory to our path, so that its modules can still be imported.
if not sys.flags.safe_path and (_own := f"{sys.path[0] or '.'}/{__name__}") not in __path__:
    __path__.append(_own)
__path__.append(f"{__path__[0]}/aliases")  # modules of the first release


def _alias(module: str, name: str) -> object:
    """Return the object that the first release exported as `name`, for backward compatibility.

    `module` is the submodule that exported it, or empty for the package itself.
    """
    from importlib import import_module

    if not module and name in ("cbor", "envelope", "errors", "grants", "keys", "trust"):
        return import_module(f"{__name__}.{name}")
    if not module and name == "__all__":
        names = import_module(f"{__name__}.aliases").NAMES[""]
        return [*names, "cbor", "envelope", "errors", "grants", "trust"]
    # `from identity import files` asks for the attribute first, and must not load the aliases.
    if name[0].isupper() or name in _FUNCTIONS:
        names = import_module(f"{__name__}.aliases").NAMES[module]
        if name in names:
            return names[name]
    place = f"{__name__}.{module}".rstrip(".")
    raise AttributeError(f"module {place!r} has no attribute {name!r}")


_FUNCTIONS = (
    "check_public_key",
    "cose",
    "open_envelope",
    "seal",
    "seal_with_id",
    "twin",
    "verify",
    "x25519_public",
)

TYPE_CHECKING = False  # hides the fallback from mypy, so unknown names remain errors
if not TYPE_CHECKING:

    def __getattr__(name):
        return _alias("", name)
