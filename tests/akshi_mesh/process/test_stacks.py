"""Reading another thread's stack must not start a garbage collection."""

import gc
import sys
import threading

from akshi_mesh.process.stacks import stack_of, stack_of_thread


def test_no_collection_runs_while_frames_are_read():
    interrupted = []

    def note_collection(*_):
        interrupted.append(sys._getframe().f_back)

    def nested(depth):  # Each level needs a new frame object.
        return nested(depth - 1) if depth else stack_of_thread(threading.get_ident())

    thresholds = gc.get_threshold()
    gc.callbacks.append(note_collection)
    gc.set_threshold(1)
    try:
        stack = nested(20)
    finally:
        gc.set_threshold(*thresholds)
        gc.callbacks.remove(note_collection)
    assert sum(frame.endswith(" nested") for frame in stack) == 21
    assert stack_of.__code__ not in [frame.f_code for frame in interrupted if frame]
    assert gc.isenabled()


def test_paused_collection_stays_paused():
    gc.disable()
    try:
        stack_of_thread(threading.get_ident())
        assert not gc.isenabled()
    finally:
        gc.enable()
