"""A deployment names the nodes on which a running agent may not work."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from akshi_mesh.commands.deploy.commands import _print, _row
from akshi_mesh.features.deploy import view
from akshi_mesh.features.deploy.messages import DeployReport, OrderState
from akshi_mesh.features.deploy.view import DeploymentViews
from tests.akshi_mesh.features.deploy.simulated_mesh import Mesh


def test_missing_prerequisite_is_shown_until_node_reports_ready():
    mesh = Mesh(0)
    mesh.peers = [peer := bytes(32)]
    mesh.deploy("1")
    report = DeployReport("clerk", mesh.open()[peer].serial, OrderState.RUNNING, "no-model", "1")
    mesh.apply(mesh.rollout.reported(peer, report))
    views = DeploymentViews(me=str, is_linked=bool)
    deployment = views.of(mesh.rollout)
    (target,) = deployment.targets
    assert (deployment.state, deployment.tags, target.state) == ("done", ("gpu",), "running")
    assert _row(target)[1:] == ("unable", "1", "lacks its model")
    assert target.hint == "akshi-node agents show clerk"
    (target,) = replace(views, state_there=lambda *_: "ready").of(mesh.rollout).targets
    assert (_row(target)[1:], target.hint) == (("running", "1", ""), "")


@pytest.mark.parametrize(
    ("release", "is_older"),
    [
        *((release, True) for release in ("0.1.0", "0.8.0", "0.9.0")),
        *((release, False) for release in ("0.10.0", "0.11.0", "1.0.0", "custom", None)),
    ],
)
def test_node_with_an_older_sdk_is_named(release, is_older, monkeypatch, capsys):
    monkeypatch.setattr(view, "RELEASE", "0.10.0")
    mesh = Mesh(0)
    mesh.peers = [peer := bytes(32)]
    mesh.deploy("1")
    report = DeployReport("clerk", mesh.open()[peer].serial, OrderState.RUNNING, "", "1")
    mesh.apply(mesh.rollout.reported(peer, report))
    views = DeploymentViews(me=str, is_linked=bool, release_of=lambda _: release)
    deployment = views.of(mesh.rollout)
    (target,) = deployment.targets
    assert (target.state, target.older_sdk) == ("running", release if is_older else "")
    _print(SimpleNamespace(as_json=False), deployment)
    assert (f"({release})" in capsys.readouterr().err) == is_older
