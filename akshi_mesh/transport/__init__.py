"""Encrypted links to trusted peers, on which messages arrive in order.

    links.py       the service that keeps a link to every trusted peer
      reconnect_policy.py   decides when to connect to which peer
      refusal_policy.py     decides when to refuse a trusted peer
      dialer.py    opens a connection, directly, or through another peer or a broker
      link.py      one live link; wire.py has its format, pace.py its speed
      stalls.py    notices links that stall again and again
      relay.py     links through another peer
      brokers.py   links through NATS servers; circuit.py has their format
        nats_bridge.py   one connection: nats-py on a thread, over nats_wire.py
        broker_session.py   other uses of a connection: publish, subscribe, request
        jetstream.py     the stream of letters, and a node's mailbox in it
        iroh_relay.py    links over iroh, through the process of iroh_side/ and iroh_gate.py
    letter.py      envelopes for an absent peer, encrypted; `features/mail` posts and reads them
    base.py        the interface of a transport, which opens authenticated connections
      tcp.py       the transport for addresses such as 192.0.2.7:4820
      interfaces.py   the addresses of this machine
    tls.py         the settings with which we check a server's certificate
    authenticator.py        authenticates both ends of a stream, with handshake.py

Spec: docs/spec/handshake.md.
"""
