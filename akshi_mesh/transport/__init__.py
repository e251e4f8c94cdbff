"""Encrypted, ordered message links to trusted peers.

Every link uses the same Noise handshake and record format, whether it runs over TCP, another peer,
a NATS broker or iroh. Start with `base.py` for the interfaces, then read `links.py`.

    links.py              the service that maintains a link to every trusted peer
      reconnect_policy.py   decides when to dial which peer
      refusal_policy.py     decides when to refuse a trusted peer
      link_upkeep.py        pings links, and closes untrusted and idle ones
      link_status.py        why a peer has no link
      dials.py              the dials in progress
        dialer.py             opens a connection directly, or through a peer or broker
      live_link.py          the network path and the use of one link
      link.py               runs one link; wire.py has its format
        lanes.py              its queues and flow control, which pace.py adapts to the path
        transit.py            tells a late answer from a lost one
      stalls.py             detects links that stall repeatedly
      relay.py              links through another peer
      brokers.py            links through NATS servers; circuit.py has their format
        nats_bridge.py        one connection: nats-py on a thread, over nats_wire.py
        broker_session.py     publish, subscribe and request on that connection
        jetstream.py          the mail stream, and a node's mailbox in it
        iroh_relay.py         links over iroh, using iroh_side/ and iroh_gate.py
    mail_message.py       encrypted mail for offline peers, used by `features/mail`
    base.py               the interface for transports, which open authenticated connections
      tcp.py                the transport for addresses such as 192.0.2.7:4820
      interfaces.py         this machine's addresses
    tls.py                TLS settings for verifying servers
    authenticator.py      authenticates both ends of a stream, using handshake.py

Spec: docs/spec/handshake.md.
"""
