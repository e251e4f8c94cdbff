"""Randomness that is the task's own, although the agent's imports run once for all tasks.

Nothing is drawn before the task begins, unless an import asks for it: see `worker/template.py`.

A task then takes three pieces of its stream of random bytes: an unused one, the key for hashes, and
the seed of `random`. Seeding costs more than a small task, so it waits until the task uses
`random`, and then goes back for its piece. The task sees the same values either way.
"""

import os
import random

import akshi_hash
from wit_world.imports.random_stream import seek

_KEY_BYTES = 24
_SEED_BYTES = 2_496  # the state of the Mersenne Twister
_generator = random._inst
_seed_position = None  # in the stream, once the task has begun
_is_seed_deferred = True


class _Unseeded(random.Random):
    """The generator's class until its first use, for libraries that take `random._inst`."""

    def __getattribute__(self, name):
        _stop_deferring()
        return getattr(self, name)


def begin() -> None:
    """Draw the task's key for the hashes of strings, and set aside the seed of `random`."""
    global _seed_position
    if _seed_position is None:
        key_position = seek(0) + _SEED_BYTES
        _seed_position = key_position + _KEY_BYTES
        seek(key_position)
        akshi_hash.begin(os.urandom(_KEY_BYTES))
        if _is_seed_deferred:
            seek(_seed_position + _SEED_BYTES)
        else:
            _generator.seed()


def _stop_deferring() -> None:
    """Seed `random` now, or in `begin` if the task has not begun."""
    global _is_seed_deferred
    if _is_seed_deferred:
        _is_seed_deferred = False
        _generator.__class__ = random.Random
        if _seed_position is not None:
            position = seek(_seed_position)
            _generator.seed()
            seek(position)


def install() -> None:
    """Let the functions of `random` begin the task: the runtime's build has seeded them."""
    for name, function in list(vars(random).items()):
        if getattr(function, "__self__", None) is _generator:
            setattr(random, name, _after_seeding(name, function))
    _generator.__class__ = _Unseeded


def _after_seeding(name, function):
    def first(*arguments, **named):
        begin()
        _stop_deferring()
        setattr(random, name, function)
        return function(*arguments, **named)

    return first
