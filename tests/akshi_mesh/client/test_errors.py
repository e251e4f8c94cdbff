"""Errors survive pickling, or `multiprocessing.Pool.map` would hang when a worker raises one."""

import inspect
import pickle
from unittest.mock import AsyncMock

import pytest

import identity.errors
import sync.errors
from akshi_mesh import client, errors
from akshi_mesh.api import errors as api_errors
from tests.sandbox.sdk_guest import guest as guest  # noqa: PLC0414 - a fixture

TASK = {"id": "ab", "state": "TASK_STATE_FAILED", "why": "no luck", "hint": "retry", "final": True}
BY_NAME = {"task": TASK, "result": {"index": 1, "error": "no luck"}}
BY_NAME |= {"cause": errors.Error("no luck"), "reason": "stale"}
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


@pytest.fixture
def node(tmp_path):
    return client.Client(tmp_path / "no.sock", token="unused")


@pytest.mark.parametrize("method", ["ask", "request", "send", "stream"])
@pytest.mark.parametrize("message_id", [None, "used-before"])
@pytest.mark.parametrize("bad", [{"files": ["missing"]}, {"expires_s": 0}])
def test_unsent_task_may_have_run_only_under_the_callers_id(node, method, message_id, bad):
    with pytest.raises(client.UsageError) as refused:
        list(getattr(node, method)("a/b", "hello", message_id=message_id, **bad))
    assert refused.value.may_have_run == bool(message_id)


@pytest.mark.parametrize(
    ("failures", "message_id", "may_have_run"),
    [
        ([client.Denied("no")], None, False),
        ([client.Denied("no")], "used-before", True),
        ([client.NoNode("lost"), client.Denied("no")], None, True),
        ([client.NotFound(str(sync.errors.UnknownTask(bytes(32))))], None, True),
        ([client.NodeBug(500)], None, True),
    ],
)
def test_only_a_refused_first_attempt_did_not_run(
    node, monkeypatch, failures, message_id, may_have_run
):
    monkeypatch.setattr("akshi_mesh.client.requests.AGAIN_S", 0)
    node._requests._answered_s = 0
    node._requests.call = AsyncMock(side_effect=failures)
    with pytest.raises(type(failures[-1])) as refused:
        node.ask("a/b", "hello", message_id=message_id)
    assert refused.value.may_have_run == may_have_run


def test_failed_reply_does_not_claim_that_its_task_never_ran(node):
    with pytest.raises(client.UsageError) as refused:
        node.task("ab").reply(files=["missing"])
    assert refused.value.may_have_run


def test_path_as_a_message_names_the_files_option(node, tmp_path):
    with pytest.raises(TypeError, match="files="):
        node.send("a/b", tmp_path)


def test_state_in_a_missing_folder_is_an_error_of_both_kinds(node, tmp_path):
    with pytest.raises(client.Error, match="state file") as refused:
        next(node.map("a/b", [1], state=tmp_path / "no/state"))
    assert isinstance(refused.value, FileNotFoundError)
    check_round_trip(refused.value)


@pytest.mark.parametrize("token", ["", " \n"])
def test_empty_token_without_a_url_is_refused(tmp_path, token):
    with pytest.raises(client.UsageError, match="token"):
        client.connect(token=token, home=tmp_path)
