"""The peers page: the mesh diagram, hints and invitations."""

import pytest

from akshi_mesh.features.invite import operations as invite
from akshi_mesh.features.journal import operations as journal
from akshi_mesh.features.node import operations as node
from akshi_mesh.features.peers import operations as peers
from akshi_mesh.features.trust import operations as trust
from akshi_mesh.features.trust.operations import TrustedInfo
from akshi_mesh.gateways.dashboard.pages.peers import DRAWN_MAX, picture, row
from akshi_mesh.gateways.dashboard.wording import right
from identity.permissions import ACTS
from tests.akshi_mesh.gateways.dashboard.pages.world import LINE, PEER, hostile_node, peer
from tests.akshi_mesh.gateways.dashboard.serving import STATUS, serving

NODE_PX, PHONE_PX = 100, 326  # the width of a node, and of the diagram on a small phone


@pytest.mark.parametrize("count", range(1, DRAWN_MAX + 1))
def test_diagram_nodes_do_not_overlap_on_phone(count: int) -> None:
    drawn, own_y, height = picture([row(peer(f"p{n}")) for n in range(count)])  # type: ignore[arg-type]
    places = [(50.0, own_y), *((place.x, place.y) for place in drawn)]
    for number, (x, y) in enumerate(places):
        assert NODE_PX / 2 <= x / 100 * PHONE_PX <= PHONE_PX - NODE_PX / 2
        assert 26 <= y <= height - 26
        for other_x, other_y in places[:number]:
            assert y != other_y or abs(x - other_x) / 100 * PHONE_PX > NODE_PX


def test_peer_row_says_which_side_must_connect() -> None:
    down = row(peer(hint="on the other machine: akshi-node run"))  # type: ignore[arg-type]
    assert (down["words"], down["hint"], down["turn"]) == (
        "down",
        "on the other machine: akshi-node run",
        "",
    )
    assert "keeps retrying" in row(peer())["turn"]  # type: ignore[arg-type]
    waits = row(peer(next_try_s=None))  # type: ignore[arg-type]
    assert "must connect to this node" in waits["turn"]
    relayed = row(peer(state="linked", why="", via="barn"))  # type: ignore[arg-type]
    assert relayed["words"] == "linked by barn"


async def test_peer_row_shows_backlog_and_only_the_likeliest_remedy() -> None:
    api = hostile_node()
    facts = {"entries_behind": 3, "compared_ms": 1_000, "seen_ms": 2_000}
    peers = [peer(hint="turn it on; or move it", remedy="turn it on", **facts)]
    api.changed = {**api.changed, node.status: {**STATUS, "peers": peers}}
    async with serving(api) as browser:
        await browser.log_in()
        text = (await browser.ask("/peers")).text
    assert "behind by 3 entries, as of" in text
    assert "last seen" in text
    assert "To fix: turn it on<" in text


async def test_peer_row_names_the_journals_that_up_to_date_leaves_out() -> None:
    api = hostile_node()
    peers = [peer(entries_behind=0, compared_ms=1_000, unaccepted=["diary"])]
    api.changed = {**api.changed, node.status: {**STATUS, "peers": peers}}
    async with serving(api) as browser:
        await browser.log_in()
        assert "has not accepted diary" in (await browser.ask("/peers")).text


async def test_many_peers_are_listed_without_diagram() -> None:
    api = hostile_node()
    peers = [peer(f"p{n}") for n in range(DRAWN_MAX + 1)]
    async with serving(api) as browser:
        await browser.log_in()
        assert 'class="mesh"' in (await browser.ask("/peers")).text
        api.changed = {**api.changed, node.status: {**STATUS, "peers": peers}}
        text = (await browser.ask("/peers")).text
    assert 'class="mesh"' not in text
    assert all(f">p{n}</a>" in text for n in range(DRAWN_MAX + 1))


async def test_an_invitation_is_shown_once_and_is_in_no_url() -> None:
    api = hostile_node()
    async with serving(api) as browser:
        await browser.log_in()
        csrf = await browser.csrf("/tasks")
        form = {"csrf": csrf, "name": "bob", "allow": "a2a:clerk", "hours": "24"}
        made = await browser.ask("/peers/invite", form=form)
        assert LINE in made.text
        assert "location" not in made.headers
        assert (
            LINE
            not in (await browser.ask("/peers/invite")).text + (await browser.ask("/peers")).text
        )
        wrong = await browser.ask("/peers/invite", form={**form, "hours": "9999"})
        assert wrong.status == 400
        undone = await browser.ask("/peers/invite/ab12/undo", form={"csrf": csrf})
    assert undone.headers["location"] == "/peers"
    (arguments,) = [asked for name, asked in api.calls if name == invite.make.name]
    assert (arguments["name"], arguments["allow"]) == ("bob", ["a2a:clerk"])


async def test_joining_names_the_journals_that_stay_private() -> None:
    api = hostile_node()
    joined = invite.Joined(PEER, None, "192.0.2.7:4820", ("journal:inbox",), (), ("inbox",))
    api.changed = {**api.changed, invite.join: joined}
    async with serving(api) as browser:
        await browser.log_in()
        await browser.ask("/peers/join", form={"csrf": await browser.csrf("/tasks"), "line": LINE})
        assert "stay private: inbox" in (await browser.ask("/peers")).text


async def test_pending_peer_is_accepted_with_selected_permissions() -> None:
    api = hostile_node()
    async with serving(api) as browser:
        await browser.log_in()
        form = {"csrf": await browser.csrf("/tasks"), "name": "bob", "allow": "a2a:clerk"}
        for to in ("accept", "ignore", "journal"):
            assert (await browser.ask(f"/peers/{PEER}/{to}", form=form)).status == 303
    asked = dict(api.calls)
    assert asked[peers.accept.name] == {"who": PEER, "name": "bob", "allow": ["a2a:clerk"]}
    assert asked[peers.ignore.name] == {"who": PEER}


async def test_peer_permissions_are_described_in_plain_language() -> None:
    api = hostile_node()
    rights = ("a2a:clerk", "journal:notes")
    api.changed = {
        **api.changed,
        trust.list_: [TrustedInfo(PEER, "bob", None, rights, (), None, None, "trusted")],
    }
    async with serving(api) as browser:
        await browser.log_in()
        for path in ("/peers", f"/peers/{PEER}"):
            text = (await browser.ask(path)).text
            assert "send tasks to clerk" in text
            assert "read and write the journal notes" in text


@pytest.mark.parametrize("act", ACTS)
def test_every_permission_has_words(act) -> None:
    assert ":" not in right(f"{act}:notes")


async def test_peer_page_removes_and_adds_permission() -> None:
    api = hostile_node()
    trusted = TrustedInfo(PEER, "bob", None, ("a2a:clerk",), (), None, None, "trusted")
    done = {trust.remove: {"note": ""}, trust.add: trusted}
    api.changed = {**api.changed, trust.list_: [trusted], **done}
    async with serving(api) as browser:
        await browser.log_in()
        csrf = {"csrf": await browser.csrf("/tasks")}
        await browser.ask(f"/peers/{PEER}/right", form=csrf | {"right": "a2a:clerk"})
        await browser.ask(f"/peers/{PEER}/allow", form=csrf | {"allow": "journal:notes"})
    asked = dict(api.calls)
    assert asked[trust.remove.name] == {"who": PEER, "right": "a2a:clerk"}
    assert asked[trust.add.name] == {"did": PEER, "allow": [], "caps": []}
    assert asked[journal.share.name] == {"journal": "notes", "peer": PEER, "read_only": False}


@pytest.mark.parametrize("confirmed", [{}, {"own_entries": "1"}])
async def test_only_a_confirmed_offer_shares_the_entries_here(confirmed) -> None:
    """`accept` refuses a journal with entries, even if it got them after the page was shown."""
    api = hostile_node()
    async with serving(api) as browser:
        await browser.log_in()
        form = {"csrf": await browser.csrf("/tasks"), "journal": "notes", **confirmed}
        await browser.ask(f"/peers/{PEER}/journal", form=form)
    called = dict(api.calls).keys() & {journal.share.name, journal.accept.name}
    assert called == {journal.share.name if confirmed else journal.accept.name}


@pytest.mark.parametrize("approves", [False, True])
async def test_peer_page_toggles_approval_permission(approves) -> None:
    api = hostile_node()
    trusted = TrustedInfo(PEER, "bob", None, (), (), None, None, "trusted", approves=approves)
    done = {trust.remove: {"note": ""}, trust.add: trusted}
    api.changed = {**api.changed, trust.list_: [trusted], **done}
    async with serving(api) as browser:
        await browser.log_in()
        page = (await browser.ask(f"/peers/{PEER}")).text
        assert ('/approves"' in page, 'name="approves"' in page) == (approves, not approves)
        form = {"csrf": await browser.csrf("/tasks"), "approves": "on"}
        await browser.ask(f"/peers/{PEER}/{'approves' if approves else 'allow'}", form=form)
    assert dict(api.calls)[(trust.remove if approves else trust.add).name]["approves"] is True


async def test_unknown_peer_page_is_404() -> None:
    async with serving(hostile_node()) as browser:
        await browser.log_in()
        assert (await browser.ask(f"/peers/{PEER}x")).status == 404


async def test_each_peer_capability_has_remove_button() -> None:
    api = hostile_node()
    trusted = TrustedInfo(PEER, "bob", None, (), ("journal", "mcp:a/b"), None, None, "trusted")
    api.changed = {**api.changed, trust.list_: [trusted]}
    async with serving(api) as browser:
        await browser.log_in()
        forms = (await browser.ask(f"/peers/{PEER}")).text.split(f'action="/peers/{PEER}/cap')[1:]
    assert [form.partition('name="cap" value="')[2].partition('"')[0] for form in forms] == [
        *trusted.caps
    ]


async def test_new_invitation_names_everything_that_it_grants() -> None:
    api = hostile_node()
    granted = ("downstream:notes", "reader:notes")
    info = invite.InvitationInfo("ab12", "open", None, None, granted, ("database",), 1_000, None)
    api.changed = {**api.changed, invite.list_: [info]}
    form = {"allow": "reader:notes", "caps": "database", "spend": "2EUR", "approves": "on"}
    async with serving(api) as browser:
        await browser.log_in()
        form |= {"csrf": await browser.csrf("/tasks"), "hours": "24"}
        text = (await browser.ask("/peers/invite", form=form)).text
    said = text.partition("It lets the machine")[2].partition("</p>")[0]
    for part in ("that it invites", "read the journal notes", "database", "2EUR/day", "approval"):
        assert part in said


@pytest.mark.parametrize("would_lead", [False, True])
async def test_confirmation_of_an_offer_says_whether_the_peer_may_follow(would_lead) -> None:
    api = hostile_node()
    offer = journal.JournalOffer("notes", 3, would_lead=would_lead)
    api.changed = {**api.changed, journal.offers: [offer]}
    async with serving(api) as browser:
        await browser.log_in()
        text = (await browser.ask(f"/peers/{PEER}")).text
    assert ("notes with the machines that it invites" in text) == would_lead
