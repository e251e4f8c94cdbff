"""Errors survive pickling, or `multiprocessing.Pool.map` would hang when a worker raises one."""

import inspect
import pickle

import pytest

import identity.errors
import sync.errors
from akshi_mesh import client, errors
from akshi_mesh.api import errors as api_errors
from tests.sandbox.sdk_guest import guest as guest  # noqa: PLC0414 - a fixture

TASK = {"id": "ab", "state": "TASK_STATE_FAILED", "why": "no luck", "hint": "retry", "final": True}
BY_NAME = {"task": TASK, "result": {"index": 1, "error": "no luck"}}
BY_TYPE = {int: 3, float: 1.5, bytes: bytes(32)}


def error_classes(*modules):
    classes = {
        kind for module in modules for _, kind in inspect.getmembers(module, inspect.isclass)
    }
    return sorted((kind for kind in classes if issubclass(kind, Exception)), key=repr)


def check_round_trip(error):
    error.add_note("while testing")
    copy = pickle.loads(pickle.dumps(error))
    assert (type(copy), str(copy), vars(copy)) == (type(error), str(error), vars(error))


@pytest.mark.parametrize(
    "kind", error_classes(client, errors, api_errors, identity.errors, sync.errors)
)
def test_public_error_survives_pickling(kind):
    arguments = {
        name: BY_NAME.get(name) or BY_TYPE.get(parameter.annotation, name)
        for name, parameter in inspect.signature(kind).parameters.items()
    }
    check_round_trip(kind(**arguments))


def test_sdk_errors_survive_pickling(guest):
    import akshi
    import akshi_testing
    from akshi_schema.convert import Mismatch

    check_round_trip(akshi.Fault("invalid", "no"))
    check_round_trip(akshi.BadInput("no"))
    check_round_trip(akshi_testing.Refusal("invalid", "no"))
    check_round_trip(akshi_testing.Failed("no"))
    check_round_trip(Mismatch(("year", "missing")))


def test_one_base_class_catches_every_exported_error():
    assert all(issubclass(kind, client.Error) for kind in error_classes(client))
