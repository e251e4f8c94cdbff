"""Preserve the request fields with which a client restricts where its prompt may be processed.

These must never be dropped silently. They are extracted from the request, and added back when it is
sent, whether passed through or translated.

Sources: OpenRouter's provider routing and Claude's data residency documentation.
"""

import re
from collections.abc import Iterator
from typing import Any, Final

from sandbox.errors import MalformedInput
from sandbox.formats import guest_json
from sandbox.models import passed_fields as known
from sandbox.models.protocol import Json

PROVIDER: Final = "provider"  # OpenRouter
GEO: Final = "inference_geo"  # Anthropic
GEO_PERCENT: Final = 110  # percentage of the standard price
NAMES_MAX: Final = 128  # providers per list
_VALUES_MAX: Final = 1_024  # values to search within a request's unknown fields
_NAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9 ._/-]{0,63}")
_RESTRICTS: Final = re.compile(
    r"zdr|zero.?data|data.?(collection|retention|residency|region)|no.?log$|training|^only$",
    re.IGNORECASE,
)
_LOOSE: Final[tuple[object, ...]] = (None, False, "", [], "allow", "global")  # no restrictions
_OWN: Final = frozenset[str]().union(*known.OF_BODIES.values())


def split_restrictions(body: Json) -> tuple[Json, Json]:
    """Split a model request into the fields that restrict where it may be sent, and the rest.

    Raises `MalformedInput` if a restriction cannot be forwarded.

    >>> split_restrictions({"model": "it", "provider": {"zdr": True, "sort": "price"}})
    ({'provider': {'zdr': True}}, {'model': 'it', 'provider': {'sort': 'price'}})
    """
    found: Json = {}
    rest = dict(body)
    if isinstance(given := rest.get(PROVIDER), dict):
        if narrowing := {key: _checked(key, given[key]) for key in _narrowing_keys(given)}:
            found[PROVIDER] = narrowing
        rest[PROVIDER] = {key: value for key, value in given.items() if key not in narrowing}
    if (geo := rest.pop(GEO, None)) not in _LOOSE:
        found[GEO] = _name(geo, GEO)
    for key, name in _unknown_restrictions(rest):
        if rest[key] is not True or known.is_suspect(key, value=True):
            raise MalformedInput(
                f"{name}: this node cannot forward this routing restriction; remove it, and "
                "set it in extra_body of the route"
            )
        found[key] = True
    return found, {key: value for key, value in rest.items() if key == PROVIDER or key not in found}


def _narrowing_keys(given: Json) -> list[str]:
    keys: list[str] = ["only", "ignore", "zdr", "data_collection"]
    keys = [key for key in keys if given.get(key) not in _LOOSE]
    if given.get("allow_fallbacks") is False:  # this makes `order` binding
        keys += ["allow_fallbacks", *(["order"] if given.get("order") else [])]
    return keys


def _checked(key: str, value: object) -> object:
    if key == "data_collection":
        return _name(value, f"{PROVIDER}.{key}")
    if key in {"zdr", "allow_fallbacks"}:
        if not isinstance(value, bool):
            raise MalformedInput(f"{PROVIDER}.{key}: expected true or false")
        return value
    if not isinstance(value, list) or len(value) > NAMES_MAX:
        raise MalformedInput(f"{PROVIDER}.{key}: expected an array of at most {NAMES_MAX} names")
    return [_name(item, f"{PROVIDER}.{key}") for item in value]


def _name(value: object, field: str) -> str:
    if not isinstance(value, str) or not _NAME.fullmatch(value):
        raise MalformedInput(f"{field}: expected a name of 1 to 64 letters, digits and ._/-")
    return value


def _unknown_restrictions(body: Json) -> Iterator[tuple[str, str]]:
    """Yield (top-level key, dotted path) for unknown fields that seem to restrict routing.

    Such fields limit where the provider may send a prompt.
    """
    todo: list[tuple[tuple[str, ...], Any]] = [
        ((key,), value) for key, value in body.items() if key not in _OWN
    ]
    for path, value in todo:  # the list grows during iteration
        if _RESTRICTS.search(path[-1][:64]) and value not in _LOOSE:
            yield path[0], ".".join(part[:64] for part in path)
        elif isinstance(value, dict) and len(path) < guest_json.DEPTH_MAX:
            # Skip JSON schemas, such as `guided_json`, whose property names are arbitrary.
            is_searched = "properties" not in value and len(todo) < _VALUES_MAX
            todo += (((*path, key), member) for key, member in value.items() if is_searched)
