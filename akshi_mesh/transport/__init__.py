"""Encrypted links to trusted peers, on which messages arrive in order.

    links.py       the service that keeps a link to every trusted peer
      reconnect_policy.py   decides when to connect to which peer
      refusal_policy.py     decides when to refuse a trusted peer
      dialer.py    opens a connection, directly or through another peer
      link.py      one live link; wire.py has its format
      relay.py     links through another peer
    base.py        the interface of a transport, which opens authenticated connections
      tcp.py       the transport for addresses such as 192.0.2.7:4820
    authenticator.py        authenticates both ends of a stream, with handshake.py

Spec: docs/spec/handshake.md.
"""
