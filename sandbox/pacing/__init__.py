"""Time and fair shares of the event loop. Begin with `rate.py`.

All peers, agents and clients share one loop. `rate.py` charges each party for its calls and its
time, `ticks.py` lets regular checks share a turn, `spans.py` says where a task spent its time,
`socket_stream.py` saves turns on a socket, and `threads.py` takes work on megabytes off the loop.
`background.py` holds the tasks of a service that has no loop of its own.
`signal.py` wakes a loop that waits for a change, and `backoff.py` says when to try again.
`keep_alive.py` sends a stream that is never silent.
This file imports nothing: commands load it.
"""
