"""The A2A (agent-to-agent) protocol, for both clients and servers. Start with `protocol.py`.

    protocol.py   versions, states, methods and the JSON-RPC envelope
    v0_3.py       translation between 0.3 and 1.0; all other code only uses 1.0
    card.py       agent card discovery and parsing
    profile.py    an agent's description and skills
    answer.py     extracts the result from another server's task

The proxy guest behind `url` agents is bundled with this package, so it may only import itself,
`plain_text` and the standard library.
"""
