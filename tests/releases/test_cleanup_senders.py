"""Another node cancels a task that cleans up. It may run release 0.12, which knows no cleanups."""

from types import SimpleNamespace

import pytest

from tests.releases.nodes import wait_for
from tests.releases.record import dialling, new_node
from tests.stories.bookings import agents_in, running_site

pytestmark = pytest.mark.slow("releases_extended")


@pytest.fixture(scope="module")
def mesh(tmp_path_factory):
    folder = tmp_path_factory.mktemp("cleanups")
    agency = new_node(folder / "agency")
    senders = {"old": new_node(folder / "old", "d35eab6d8"), "new": new_node(folder / "new")}
    for name, sender in senders.items():
        (sender.home / "runtime.toml").write_text("")
        rights = ("--allow", "a2a:*", "--cap", "http_fetch")
        agency.command("trust", "add", sender.did, "--name", name, *rights)
        sender.command("trust", "add", agency.did, "--name", "agency")
    with running_site() as site:
        (agency.home / "runtime.toml").write_text(agents_in(folder, site))
        with (
            agency.running("--listen", "127.0.0.1:0"),
            senders["old"].running("--listen", "off", *dialling(agency)),
            senders["new"].running("--listen", "off", *dialling(agency)),
        ):
            yield SimpleNamespace(agency=agency, site=site, **senders)


def asked(sender, text, **options):
    task_id = sender.post("task_send", target="agency/plain1", text=text, **options)["id"]
    wait_for(lambda: sender.post("task_get", task_id=task_id)["question"])
    return task_id


def ending(node, task_id):
    wait_for(lambda: node.post("task_get", task_id=task_id)["final"])
    task = node.post("task_get", task_id=task_id)
    return task["state"], task["outcome"]


@pytest.mark.parametrize(("scenario", "outcome"), [("question", "failed"), ("failing", "unknown")])
def test_older_sender_hears_after_the_cleanup_whether_it_was_whole(mesh, scenario, outcome):
    task_id = asked(mesh.old, f"{scenario} {scenario}")
    mesh.old.post("task_cancel", task_id=task_id)
    assert ending(mesh.old, task_id) == ("TASK_STATE_CANCELED", outcome)
    assert (f"/unbook/{scenario}" in mesh.site.posts) == (outcome == "failed")


def test_sender_cannot_skip_a_cleanup_but_its_request_to_forget_ends_one(mesh):
    task_id = asked(mesh.new, "hostile secret", context_id="trip")
    assert mesh.new.run("task", "cancel", "--now", task_id).returncode != 0
    assert mesh.new.post("task_get", task_id=task_id)["question"]
    mesh.new.run("task", "remove", "agency/plain1", "--conversation", "trip", "--yes")
    assert ending(mesh.agency, task_id)[0] == "TASK_STATE_CANCELED"
    wait_for(lambda: not mesh.agency.post("task_get", task_id=task_id)["title"])
    assert "/late/secret" not in mesh.site.posts
