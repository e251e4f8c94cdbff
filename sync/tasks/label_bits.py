"""The wire form of a task's data flow label: two flags in a Message's or Task's metadata.

    "metadata": {"akshi": {"label": {"outside": true, "private": false}}}

These functions expect validated JSON. See docs/spec/labels.md.
"""

import json
from typing import Any, NamedTuple

from sync.tasks.dialogue import NODE_KEY, compact

KEY = "label"


class LabelBits(NamedTuple):
    """Whether a task has read untrusted text (`outside`), and whether it has read private data."""

    outside: bool
    private: bool

    @property
    def metadata(self) -> dict[str, Any]:
        return {NODE_KEY: {KEY: self._asdict()}}


def bits_in(text: str) -> LabelBits | None:
    """Return the data flow label in an A2A Message or Task, or None if absent or malformed.

    >>> bits_in('{"metadata":{"akshi":{"label":{"outside":true,"private":false}}}}')
    LabelBits(outside=True, private=False)
    """
    label = _ours(json.loads(text)).get(KEY) if f'"{NODE_KEY}"' in text else None
    bits = [label.get(name) for name in LabelBits._fields] if isinstance(label, dict) else [None]
    return LabelBits(*map(bool, bits)) if all(type(bit) is bool for bit in bits) else None


def with_bits(task: str, bits: LabelBits) -> str:
    """Add the data flow label `bits` to the metadata of an A2A Task's JSON.

    `task` must come from `result_task`, which writes any metadata last.
    """
    metadata = compact(bits.metadata)
    if task.endswith("}}"):
        return f"{task[:-2]},{metadata[1:]}}}"
    return f'{task[:-1]},"metadata":{metadata}}}'


def without_bits(text: str) -> str:
    """Remove the data flow label from an A2A Message or Task's JSON before an agent sees it."""
    if f'"{NODE_KEY}"' not in text:
        return text
    fields = json.loads(text)
    holders = [item for item in (fields, fields.get("status", {}).get("message")) if item]
    holders = [item for item in holders if KEY in _ours(item)]
    for holder in holders:
        del holder["metadata"][NODE_KEY]
        if not holder["metadata"]:
            del holder["metadata"]
    return compact(fields) if holders else text


def _ours(fields: dict[str, Any]) -> dict[str, Any]:
    ours = (fields.get("metadata") or {}).get(NODE_KEY)
    return ours if isinstance(ours, dict) else {}
