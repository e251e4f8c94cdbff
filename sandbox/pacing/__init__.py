"""Scheduling utilities that keep the shared event loop fair and responsive.

Start with `rate.py`.

    rate.py               rate limits, and per-party accounting of event loop time
    threads.py            runs heavy work in a thread, and charges for it
    ticks.py              aligns periodic checks, to reduce wakeups
    signal.py, alarm.py   wake tasks when something changes
    race.py               waits for a result, unless something else happens first
    backoff.py            retry delays
    drain.py              graceful shutdown of external actions
    background.py         a nursery for a service without its own loop
    keep_alive.py         keep-alives for streamed responses
    socket_stream.py      a low-overhead socket stream
    spans.py              tracing

CLI commands load this package, so this file must not import anything.
"""
