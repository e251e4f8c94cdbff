"""Mark each patch with its idempotency key, so that a restored node recognizes a repeat.

A restore loses the stored keys, but the patches return from peers. A mark has three parts:

    16 characters   a MAC of the caller, the journal and the key, by which the patch is found
     8 characters   a MAC of that, of the call's record IDs, and of the update of this record
    digits          the number of patches that the call wrote

The MACs are under a secret of the node, so a peer can neither test a guess nor forge a mark. The
second one leaves out the other records' values, which may be erased while this patch stays.
"""

import base64
import hashlib
import json
from collections import Counter
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import cached_property
from typing import Final

from akshi_mesh.features.journal.idempotency import (
    ReturnedEntry,
    Written,
    key_reuse,
    partly_returned,
)
from sync.journal.tables.writes import KEY_MAC_CHARS
from sync.records.patch import KEY, Patch

_CONTENT_MAC_CHARS: Final = 8  # it only has to detect a caller's mistake


@dataclass(frozen=True)
class KeyMarks:
    """The marks of one call. `identities` has, by record ID, what a repeat must match."""

    mac: Callable[[bytes], bytes]
    hashed_key: bytes
    identities: Mapping[str, object]

    @cached_property
    def key_mac(self) -> str:
        return self._text(self.hashed_key)[:KEY_MAC_CHARS]

    @cached_property
    def _ids_hash(self) -> bytes:
        return hashlib.sha256(json.dumps(list(self.identities)).encode()).digest()

    def _text(self, data: bytes) -> str:
        return base64.urlsafe_b64encode(self.mac(data)).decode()

    def _macs(self, record_id: str) -> str:
        identity = json.dumps(self.identities.get(record_id), sort_keys=True).encode()
        content_mac = self._text(self.hashed_key + self._ids_hash + identity)
        return self.key_mac + content_mac[:_CONTENT_MAC_CHARS]

    def marked(self, record_id: str, patch: Patch, count: int) -> Patch:
        return patch.noting(KEY, f"{self._macs(record_id)}{count}")

    def earlier_write(self, returned: list[ReturnedEntry]) -> Written | None:
        """Return the write that the `returned` entries with `key_mac` belong to, if there are any.

        Raises:
            BadRequest: That write had other content.
            Denied: Only some of its patches have returned.
        """
        if not returned:
            return None
        places = [place for place, _ in returned]
        entries = [entry for _, entry in returned if entry]
        if len(entries) < len(places):
            return Written(places, [], is_repeat=True, is_erased=True)
        count = 0
        for entry in entries:
            patch = Patch.parse(entry.text)
            mark = min(patch.seen.get(KEY, ()), default="") if patch else ""
            macs = self._macs(entry.tag)
            if not mark.startswith(macs):
                raise key_reuse()
            count = int(mark.removeprefix(macs))
        if len(entries) < count:
            raise partly_returned(len(entries), count, "patches")
        # A repeat that came before the patches had returned was written again, with the same mark.
        places = places[:count]
        entries = entries[:count]
        counts = Counter(entry.tag for entry in entries)
        result = [(counts[record_id], "") for record_id in self.identities]
        return Written(places, [entry.id for entry in entries], is_repeat=True, result=result)
