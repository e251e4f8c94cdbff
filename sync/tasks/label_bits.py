"""The label of a task as it travels: two bits in the `metadata` of a Message or of a Task.

    "metadata": {"akshi": {"label": {"outside": true, "private": false}}}

Spec: docs/spec/labels.md. The functions take checked JSON.
"""

import json
from typing import Any, NamedTuple

from sync.tasks.dialogue import OURS, compact

KEY = "label"


class LabelBits(NamedTuple):
    """Whether a task has read what others wrote, and whether it has read private data."""

    outside: bool
    private: bool

    @property
    def metadata(self) -> dict[str, Any]:
        return {OURS: {KEY: self._asdict()}}


def bits_in(text: str) -> LabelBits | None:
    """Return the bits of a Message or a Task; None if it has none, or others than two booleans.

    >>> bits_in('{"metadata":{"akshi":{"label":{"outside":true,"private":false}}}}')
    LabelBits(outside=True, private=False)
    """
    label = _ours(json.loads(text)).get(KEY) if f'"{OURS}"' in text else None
    bits = [label.get(name) for name in LabelBits._fields] if isinstance(label, dict) else [None]
    return LabelBits(*map(bool, bits)) if all(type(bit) is bool for bit in bits) else None


def with_bits(task: str, bits: LabelBits) -> str:
    """Return a Task of `result_task` with the bits; its `metadata`, if any, is its last field."""
    metadata = compact(bits.metadata)
    if task.endswith("}}"):
        return f"{task[:-2]},{metadata[1:]}}}"
    return f'{task[:-1]},"metadata":{metadata}}}'


def without_bits(text: str) -> str:
    """Return a Message, or a Task with the Message of its status, as an agent may see it."""
    if f'"{OURS}"' not in text:
        return text
    fields = json.loads(text)
    holders = [one for one in (fields, fields.get("status", {}).get("message")) if one]
    holders = [one for one in holders if KEY in _ours(one)]
    for holder in holders:
        del holder["metadata"][OURS]
        if not holder["metadata"]:
            del holder["metadata"]
    return compact(fields) if holders else text


def _ours(fields: dict[str, Any]) -> dict[str, Any]:
    ours = (fields.get("metadata") or {}).get(OURS)
    return ours if isinstance(ours, dict) else {}
