"""Only requests within a ceiling skip approval, and some requests always need it."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from akshi_mesh.features.agents.operations import AgentWishes
from akshi_mesh.features.deploy.ceiling import DeployCeiling
from akshi_mesh.features.deploy.review import ReviewContext, review, review_removal
from sandbox.rules.budget import Money

CAPS = {"journal", "http_fetch:GET,POST *.example.org/v1", "a2a:self/read*"}
CEILING = DeployCeiling(
    b"k", "", frozenset({"clerk*"}), frozenset(CAPS), Money.parse("3USD"), frozenset({"workers=2"})
)
AROUND = ReviewContext(sender="ann", ceilings=[(CEILING, [])])
NOTHING = AgentWishes()


def seen(wishes=NOTHING, **facts):
    new = {"name": "clerk", "source": "", "deployer": "", "left": [], "denied": NOTHING}
    new |= {"tier": 1, "mounts": (), "buckets": (), "why_published": ""}
    return SimpleNamespace(
        **new | {"has": NOTHING, "old_wishes": NOTHING, "wishes": wishes} | facts
    )


def update(old, new, has=None, deployer="ann"):
    return seen(new, source="/x", deployer=deployer, old_wishes=old, has=has or old)


def test_request_within_ceiling_needs_no_approval():
    rights = ("a2a:self/reader*", "http_fetch:redirects GET a.example.org/v1/x", "journal")
    found = review(seen(AgentWishes(rights, "3.00USD", {"workers": 2, "queue": 1})), AROUND)
    assert not found.needs_approval
    assert (tuple(found.given), found.budget, found.has_settings) == (rights, "3.00USD", True)


@pytest.mark.parametrize(
    "wishes",
    [
        *(
            AgentWishes((right,))
            for right in ("database", "filesystem", "mcp", "spend", "inference")
        ),
        *(AgentWishes((f"a2a:{address}",)) for address in ("self/*", "bob/reader", "self/writer")),
        *(
            AgentWishes((f"http_fetch:{endpoint}",))
            for endpoint in (
                "a.example.org/v1",
                "GET a.example.org",
                "GET a.example.org/v10",
                "GET example.org/v1",
                "GET *.org/v1",
                "GET a.example.org:8443/v1",
                "GET http://a.example.org/v1",
                "private GET a.example.org/v1",
            )
        ),
        AgentWishes(daily="3.01USD"),
        AgentWishes(daily="0.01EUR"),
        AgentWishes(limits={"workers": 3}),
        AgentWishes(limits={"wall_clock_s": 31}),
        AgentWishes(limits={"memory_mb": 257}),
        AgentWishes(schedule={"every": "1h"}),
    ],
    ids=lambda wishes: wishes.in_words()[0],
)
def test_request_beyond_ceiling_is_flagged(wishes):
    assert review(seen(wishes), AROUND).beyond


@pytest.mark.parametrize("rights", [(), ("journal",)])
def test_own_journal_that_is_already_shared_needs_approval(rights):
    package = seen(AgentWishes(rights), why_published="the journal clerk is shared with bob")
    assert review(package, AROUND).needs_approval is bool(rights)


def test_http_ceiling_excludes_private_hosts_and_ceilings_do_not_combine():
    web = replace(CEILING, caps=frozenset({"http_fetch"}))
    around = replace(AROUND, ceilings=[(CEILING, []), (web, [])])
    assert not review(seen(AgentWishes(("http_fetch:x.example",))), around).beyond
    assert review(seen(AgentWishes(("http_fetch:private x.example",))), around).beyond
    assert review(seen(AgentWishes(("http_fetch:x.example", "journal"))), around).beyond


def test_ceiling_applies_only_to_matching_agent_names():
    assert review(seen(name="other"), AROUND).beyond
    assert review_removal("other", AROUND).needs_approval
    assert not review_removal("clerk2", AROUND).needs_approval


@pytest.mark.parametrize(
    ("preview", "around"),
    [
        (update(NOTHING, NOTHING, deployer=""), AROUND),
        (update(NOTHING, NOTHING, deployer="cy"), AROUND),
        (seen(left=["database"]), AROUND),
        (update(NOTHING, NOTHING), replace(AROUND, is_held=True)),
        (seen(AgentWishes(("journal",))), replace(AROUND, journals=["Clerk"])),
        (
            update(NOTHING, AgentWishes(("http_fetch:GET *.example.org/v1",))),
            replace(AROUND, secrets=[("key", "a.example.org")]),
        ),
    ],
)
def test_access_to_owner_data_is_flagged_despite_ceiling(preview, around):
    found = review(preview, around)
    assert (len(found.private), found.beyond, found.told) == (1, [], [])


def test_update_review_respects_owner_grants_and_denials():
    old, new = AgentWishes(("a2a:self/reader", "journal")), AgentWishes(("journal",))
    found = review(update(old, new, AgentWishes(("a2a:self/reader", "filesystem"))), AROUND)
    assert (found.given, found.taken, found.budget) == ([], ["a2a:self/reader"], None)
    assert (found.beyond, found.told) == (["filesystem is beyond the ceiling"], [])
    assert review(update(new, new, replace(new, daily="9.00USD")), AROUND).beyond


def test_directories_and_mcp_servers_are_never_granted():
    ceiling = replace(CEILING, caps=frozenset({"filesystem", "mcp"}))
    around = replace(AROUND, ceilings=[(ceiling, [])])
    found = review(seen(AgentWishes(("filesystem", "mcp"), servers=("files",))), around)
    assert (found.needs_approval, found.given) == (False, [])


def test_update_keeps_a_named_journal_only_if_the_ceiling_names_it():
    granted = update(NOTHING, NOTHING, has=AgentWishes(("journal:readings",)))
    assert review(granted, AROUND).needs_approval
    named = replace(AROUND, ceilings=[(replace(CEILING, caps=frozenset({"journal:readings"})), [])])
    assert not review(granted, named).needs_approval
    assert review(seen(AgentWishes(("journal",))), named).needs_approval


def under(**names):
    return replace(AROUND, ceilings=[(replace(CEILING, **names), [])])


def test_native_code_needs_a_rule_for_its_name():
    assert review(seen(tier=2), AROUND).told == ["native code (tier 2) is beyond the ceiling"]
    around = under(native_agents={"clerk"})
    assert not review(seen(tier=2), around).needs_approval
    assert review(seen(tier=2, name="clerk2"), around).needs_approval


@pytest.mark.parametrize(("key", "most"), [("memory_mb", 2_048), ("wall_clock_s", 300)])
def test_native_rule_covers_the_default_limits_of_tier_2_only(key, most):
    around = under(native_agents={"clerk"})
    assert not review(seen(AgentWishes(limits={key: most}), tier=2), around).beyond
    assert review(seen(AgentWishes(limits={key: most + 1}), tier=2), around).beyond
    assert review(seen(AgentWishes(limits={key: most})), around).beyond


@pytest.mark.parametrize("name", ["clerk", "clerk2"])
def test_update_or_removal_with_a_mount_needs_a_rule_for_its_name(name):
    around = replace(under(native_agents={"*"}, mount_agents={"clerk"}), has_mounts=True)
    found = review(seen(name=name, tier=2, mounts=["/data"]), around)
    assert (found.needs_approval, found.told) == (name != "clerk", [])
    assert review_removal(name, around).needs_approval == (name != "clerk")


STOCK = AgentWishes(("postgres:stock",))


def test_update_of_an_agent_with_a_database_needs_approval_under_any_rule():
    widest = under(native_agents={"*"}, mount_agents={"*"}, caps={*CAPS, "postgres:stock"})
    found = review(update(NOTHING, NOTHING, has=STOCK), widest)

    assert found.private == ["the new code gets your database postgres:stock"]
    assert (found.beyond, found.told, found.taken) == ([], [], [])  # no rule is suggested
    assert not review(update(NOTHING, NOTHING), widest).needs_approval


def test_removal_of_an_agent_with_a_database_needs_approval_under_any_rule():
    widest = under(native_agents={"*"}, mount_agents={"*"})
    found = review_removal("clerk", replace(widest, databases=STOCK.rights))

    assert (found.needs_approval, found.told) == (True, [])
    assert not review_removal("clerk", widest).needs_approval


def test_package_that_stops_requesting_the_url_of_a_bucket_still_needs_a_rule_for_it():
    bucket = AgentWishes(("http_fetch:GET,HEAD s3.example/prices/2027",))
    with_bucket = update(bucket, NOTHING)
    with_bucket.buckets = bucket.rights
    found = review(with_bucket, AROUND)

    assert found.beyond == [f"{bucket.rights[0]} is beyond the ceiling"]
    assert (found.taken, found.told) == ([], [])
    assert not review(update(bucket, NOTHING), AROUND).needs_approval  # an ordinary endpoint goes


@pytest.mark.parametrize(
    ("limits", "tier", "most"),
    [
        ((), 1, 256),
        (("memory_mb=64",), 1, 64),
        (("memory_mb=1",), 1, 64),
        (("memory_mb=64",), 2, 2_048),
    ],
)
def test_memory_ceiling_is_the_default_unless_the_rule_names_it(limits, tier, most):
    around = under(native_agents={"clerk"}, limits=frozenset(limits))
    assert not review(seen(AgentWishes(limits={"memory_mb": most}), tier=tier), around).beyond
    assert review(seen(AgentWishes(limits={"memory_mb": most + 1}), tier=tier), around).beyond
