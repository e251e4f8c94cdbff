"""Give every run of a task the values that default factories generated in its first run.

In tier 2, `field(default_factory=uuid4)` gives a new ID whenever a task reads its input again. So
the SDK sends such attributes to the node, whose replay log answers with those of the first run.
Pydantic has no way to replace a factory, so they are set once the value has been built. A validator
may have derived other attributes from them by then, which is why small attributes are sent too.
"""

import hashlib
import json
from collections import deque
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from akshi_schema.factories import generated_fields

from akshi._step_classes import has_state, set_state, state_of
from akshi._step_values import described, rebuilt, stored
from akshi._steps import _call

_PIECE_CHARS = 500 << 10  # of ASCII, which fits into the body of one call
_BYTES_MAX = 16 << 20  # the size of a task's whole replay log
_DERIVED_CHARS_MAX = 200  # a longer text is the sender's, and need not be stored twice
_CONTAINERS = (list, tuple, deque, Mapping)

type _Found = dict[str, tuple[object, dict[str, Any]]]  # by path, an instance and its attributes


def restore_generated(value: object, source: str) -> None:
    """Set the generated attributes in `value`. `source` names what it was read from."""
    found: _Found = {}
    _find(value, "", found, set())
    if not found:
        return
    own = json.dumps(stored({path: state for path, (_, state) in found.items()}, "", _BYTES_MAX))
    first = _first_text(own, source)
    if first == own:
        return
    for path, state in rebuilt(json.loads(first)).items():
        instance, fresh = found.get(path, (None, {}))
        for name in state.keys() & fresh.keys():
            # An equal value stays, because storing it would turn a `defaultdict` into a dict.
            if _description(state[name]) != _description(fresh[name]):
                set_state(instance, {name: state[name]})


def _find(value: Any, path: str, found: _Found, seen: set[int]) -> None:
    """Add each instance that has a generated field, or contains an instance that has one."""
    if isinstance(value, _CONTAINERS):
        for index, item in enumerate(value.values() if isinstance(value, Mapping) else value):
            _find(item, f"{path}[{index}]", found, seen)
    if not has_state(type(value)) or id(value) in seen:  # a child may refer to its parent
        return
    seen.add(id(value))
    before = len(found)
    generated = generated_fields(type(value))
    state = {}
    for name, attribute in state_of(value).items():
        is_wanted = name in generated or _may_be_derived(name, attribute)
        if is_wanted and _description(attribute) is not None:
            state[name] = attribute
        else:
            _find(attribute, f"{path}.{name}", found, seen)
    if generated or len(found) > before:
        found[path] = (value, state)


def _may_be_derived(name: str, attribute: object) -> bool:
    if name.startswith("__") or isinstance(attribute, _CONTAINERS) or has_state(type(attribute)):
        return False
    return not isinstance(attribute, str | bytes) or len(attribute) <= _DERIVED_CHARS_MAX


def _description(attribute: object) -> str | None:
    """Return None for what cannot be stored, such as a lock or a secret."""
    with suppress(TypeError, ValueError):
        return json.dumps(described(attribute, "", _BYTES_MAX))
    return None


def _first_text(own: str, source: str) -> str:
    """Return the text that the first run sent for `source`. A line feed ends it."""
    key = hashlib.sha256(source.encode()).hexdigest()
    unsent = own + "\n"
    first = ""
    while not first.endswith("\n"):
        first += _call(f"defaults/{key}", unsent[:_PIECE_CHARS])
        unsent = unsent[_PIECE_CHARS:]
    return first.removesuffix("\n")
