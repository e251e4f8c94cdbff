"""Use a peer's models (docs/spec/remote-models.md).

    agent ─▶ gate ─▶ Router ─▶ borrower.py ══ stream ══▶ lender.py ─▶ gate ─▶ Router ─▶ provider

`wire.py` frames the messages, `requests.py` converts a prompt to and from a request, and
`offers.py` describes a shared model. The serving side, `lender.py`, is in the parent package.
"""
