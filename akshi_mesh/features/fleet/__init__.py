"""Run a fleet: many nodes with tag-based permissions.

    fleet key ──certifies──▶ registrar ──signs──▶ memberships, broker credentials, revocations
                                ▲
               join, renew, leave, look up: one Noise round trip (`messages.py`)

The registrar is the node that admits and revokes members. Start with `registrar.py`, which serves
requests from `member_list.py`; `registrar_broker.py` keeps the NATS broker in sync with that list.
`member.py` makes the requests through `registrar_client.py`, and `founding.py` implements `fleet
init`. Public names call a fleet invitation a "line".

Spec: docs/spec/registrar.md.
"""
