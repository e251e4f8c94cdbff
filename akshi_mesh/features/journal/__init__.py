"""Write, read and share signed entries.

Each author has its own log within a journal, and `sync/journal` replicates the logs between the
nodes that share it. Start with `service.py` and `sharing.py`. `wiring.py` constructs the parts, and
`api/` declares the operations that `operations.py` exports.

`writes.py` writes entries, `idempotency.py` drops repeats, and `delivery.py` awaits their arrival.

`reader.py` reads and verifies them, and `notes.py` explains missing entries. `search.py` provides
keyword search, and semantic search with `embeddings.py`. `keepers.py` connects to the fleet members
that store a journal, and `retention.py` removes old entries. `erasing.py` erases single entries,
and `purging.py` their copies. `reviews.py` erases many entries, such as a thief's, which
`authored.py` lists. Spec: docs/spec/journal.md.
"""
