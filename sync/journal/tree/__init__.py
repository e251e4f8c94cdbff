"""Pass rulings through a tree of nodes, hop by hop, and keep their effects reversible.

Authority flows down the invitation: the inviter is a journal's *upstream*. A *ruling* is a record
in an erasure log, such as an erasure or the removal of a node. Spec: docs/spec/trees.md.

    erasure log ─▶ ruling ─▶ a neighbor's word? ─▶ adopted ─▶ beyond no cut? ─▶ hidden ─▶ destroyed
                 rulings.py      rules.py        adoption.py     cuts.py       hiding.py

Start with `rules.py` and `cuts.py`, which decide everything and touch no table. `trees.py` is the
engine's entry point, `removal.py` turns a time into a cut, and `view.py` answers reads.
`moves.py` gives a node another inviter.
"""
