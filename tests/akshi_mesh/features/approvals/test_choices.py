"""The rules that "always" offers for a label violation, locally and on own devices."""

import json
import tomllib
from dataclasses import replace
from unittest.mock import Mock

import pytest
import trio

from akshi_mesh.api.errors import Denied
from akshi_mesh.commands.approvals.commands import list_approvals
from akshi_mesh.commands.approvals.lines import chosen
from akshi_mesh.commands.node.label_checks import label_findings
from akshi_mesh.config.edit import ConfigEdit
from akshi_mesh.features.approvals.rules import RuleFile
from akshi_mesh.features.approvals.wording import describe_request
from identity.trust import Capability
from sandbox.rules import destinations
from sandbox.rules.approvals import Approval, ApprovalState, digest_of
from sandbox.rules.labels import THE_WEB
from sandbox.rules.objections import Objection
from tests.akshi_mesh.features.approvals.linked_nodes import NODE, Asking, Net, row, seen, settle
from tests.akshi_mesh.features.approvals.local_world import ALICE
from tests.sandbox.questions import question

CONFIG = """
[[agents]]
name = "a"
labels = {}
capabilities.mcp = true
mcp_servers = [
  { name = "files", argv = ["/bin/true"], tools = ["*"] },
  { name = "net", url = "https://net.example", tools = ["*"] },
]
"""
EDIT = {"path": "/n/a.md", "edits": [{"oldText": "milk", "newText": "milk\neggs"}]}
FREE = "with any edits.oldText,edits.newText"


def where(**arguments):
    return f"where {json.dumps(arguments)}"


THE_FILE = where(path="/n/a.md")


def asking(target, arguments, **objection):
    """Return the approval request for a tool call that violates a label."""
    shown = ["mcp.call-tool", *target.split("/"), json.dumps(arguments), {"at": target}]
    request, plain = json.dumps(shown).encode(), question()
    subject = replace(
        plain.subject,
        agent="a",
        capability=Capability.MCP,
        function=shown[0],
        request_hash=digest_of(request),
    )
    values = tuple(dict.fromkeys(destinations.split(arguments)[0]))
    why = Objection(**{"private": ("mcp:files",), "values": values, **objection})
    return replace(plain, subject=subject, request=request, target=target, objection=why)


def info_of(*call, **objection):
    asked = Approval.asked("apr-0123456789abcdef", asking(*call, **objection), now_ms=2**50)
    return Net().site(NODE).service.views._local_info(asked)


@pytest.fixture
def file(tmp_path):
    (tmp_path / "runtime.toml").write_text(CONFIG)
    return RuleFile(tmp_path / "runtime.toml")


def offered(file, target, arguments, **objection):
    rules = file.choices(info_of(target, arguments, **objection))
    return [rule.scope.replace(f"call-tool {target}", "").strip() for rule in rules]


@pytest.mark.parametrize(
    ("target", "arguments", "lines"),
    [
        ("files/edit", EDIT, [f"{FREE} {THE_FILE}", f"{FREE} in /n"]),
        (
            "files/write",
            {"path": "/a.md", "content": "x"},
            ["with any content " + where(path="/a.md")],  # the root is never offered as a folder
        ),
        (
            "files/move",
            {"source": "/n/x/a", "destination": "/n/b"},
            [where(source="/n/x/a", destination="/n/b"), "in /n"],
        ),
        ("files/read", {"path": "/n/../etc/a"}, [where(path="/n/../etc/a")]),
        ("files/run", {"command": "/bin/ls"}, [where(command="/bin/ls")]),
        ("net/add", {"title": "x", "durationMinutes": 60}, ["with any durationMinutes to default"]),
        ("net/send", {"to": "ann", "body": "x"}, [where(to="ann")]),
        ("net/send", {"to": [*"abcde"]}, []),
        ("net/send", {"to": "*"}, []),
        ("net/send", {"to": {"ann": None, "": None}}, [where(to={"ann": None, "": None})]),
        ("net/sql", {"query": "DROP"}, [where(query="DROP")]),
    ],
)
def test_always_choices_are_ordered_narrowest_first(file, target, arguments, lines):
    assert offered(file, target, arguments) == [*lines, "to *"]


@pytest.mark.parametrize("value", [60, "2027-03-04", "ann@x.org"])
@pytest.mark.parametrize(
    "name", ["to", "chat_id", "account", "iban", "amount", "date_id", "url", "anytime", "reply_all"]
)
def test_possible_destination_argument_is_never_left_unbound(file, name, value):
    for arguments in ({name: value}, {"edits": [{name: value}]}, {name: {"text": value}}):
        assert "with any" not in " ".join(offered(file, "net/send", arguments))


@pytest.mark.parametrize(
    "name",
    [
        *("weekday", "weekdays", "day_of_week", "start_day", "dates", "date_to", "days_ahead"),
        *("number_of_nights", "timeMin", "month", "starts_at", "due_on", "duration_min"),
    ],
)
def test_date_arguments_are_left_unbound(file, name):
    arguments = {name: "Monday", "to": "ann"}
    assert offered(file, "net/add", arguments) == [f"with any {name} " + where(to="ann"), "to *"]


@pytest.mark.parametrize(
    "name", ["on", "at", "from", "to_number", "day_id", "phone_day", "chat_of_the_week", "_"]
)
def test_ambiguous_argument_name_is_bound_as_destination(file, name):
    assert offered(file, "net/add", {name: "Monday"}) == [where(**{name: "Monday"}), "to *"]


def test_read_only_tool_choices_depend_on_private_data(file):
    search = file, "net/search", {"query": "rain"}
    assert offered(*search, is_reading=True) == ["with any query to default", "to *"]
    assert offered(*search, is_reading=True, private=()) == ["", "to *"]


def test_default_choice_is_narrowest_rule_and_never_whole_tool(file):
    assert file.default(info_of("net/add", {"minutes": 60})).scope == "call-tool net/add " + where(
        minutes=60
    )
    assert file.default(info_of("files/edit", EDIT)).scope.endswith(f"{FREE} {THE_FILE}")
    many = info_of("net/send", {"to": [*"abcde"]})
    with pytest.raises(Denied, match="more than 4 arguments"):
        file.default(many)
    rules = file.choices(info_of("files/edit", EDIT))
    assert [chosen(rules, typed) for typed in ("y", "2", "4", "")] == [*rules[:2], None, None]
    assert chosen(rules[1:], "y") is None


def test_default_choice_is_never_folder_rule(file):
    many = info_of("files/remove", {"paths": [f"/n/{name}" for name in "abcde"]})
    assert file.choices(many)[0].kind == "folder"
    with pytest.raises(Denied, match="more than 4 arguments") as refusal:
        file.default(many)
    assert refusal.value.hint.endswith("--choice folder")


def test_default_rule_for_edit_leaves_only_text_unbound(file):
    edit = {"file_path": "/a", "old_string": "x", "new_string": "y", "dry_run": True}
    bound = where(file_path="/a", dry_run=True)
    rule = file.default(info_of("files/edit", edit))
    assert rule.lines == (f"call-tool files/edit with any old_string,new_string {bound}",)


def test_doctor_and_the_list_point_out_rules_that_bind_no_argument(file, capsys):
    allow = '{ allow = ["call-tool files/copy to /a", "call-tool files/copy to /b"] }'
    file.path.write_text(CONFIG.replace("{}", allow))
    config = ConfigEdit(file.path).check()
    (finding,) = label_findings(config.agents, [])
    assert finding["ok"]
    assert "files/copy" in finding["why"]
    list_approvals(Mock(as_json=False, last_config=lambda: config, call=Mock(return_value=[])))
    assert "files/copy" in capsys.readouterr().err


def test_each_choice_describes_unbound_arguments_and_risk(file):
    rules = file.choices(info_of("files/edit", EDIT))
    assert [(rule.kind, rule.title, rule.free) for rule in rules] == [
        ("destination", 'For path="/n/a.md"', ("old text", "new text")),
        ("folder", "For the folder /n", ("old text", "new text")),
        ("tool", "For any call to this tool", ("every argument",)),
    ]
    assert len({rule.gives_up for rule in rules}) == 3
    assert file.choices(info_of("net/send", {"to": "ann", "body": "x"}))[0].free == ("body",)


def test_a_choice_says_that_text_arguments_can_be_added(file):
    *narrow, _ = file.choices(info_of("files/edit", EDIT))
    assert ["location" in rule.gives_up for rule in narrow] == [True, True]


@pytest.mark.parametrize(
    ("target", "arguments", "wants"),
    [
        ("files/edit_file", EDIT, "edit the file a.md, using files"),
        ("net/create_event", {"minutes": 60, "cc": None}, "create an event, using net"),
        ("net/sendEmail", {"to": ["a"], "bcc": "b"}, "send an email to a and b, using net"),
        ("net/send", {"to": [*"abcde"]}, "send to a, b, c and 2 more, using net"),
        ("net/git_commit", {}, "use the tool git_commit of net"),
    ],
)
def test_summary_names_recipients_only_for_destination_arguments(target, arguments, wants):
    assert describe_request(info_of(target, arguments)).sentence == f"a wants to {wants}"


def test_reason_for_read_only_tool_says_it_only_reads():
    fields = ["mcp.tool.net/search: medium 10", "mcp.reads: low 1"]
    info = info_of("net/search", {}) | {"fields": fields, "tier": "medium"}
    assert describe_request(info).reason.startswith("this tool only reads")


async def eventually(claim):
    with trio.fail_after(120):
        while not claim():
            await trio.sleep(0.01)


async def linked(nursery, file, asked):
    net = Net()
    host, device = net.site(NODE), net.site(ALICE)
    host.store = host.store.add(ALICE.public_key, approves=True)
    host.service.always.rules = file
    await nursery.start(host.service.run)
    net.link(NODE, ALICE)
    nursery.start_soon(host.service.local.ask, asked)
    await eventually(device.service.remote.all)
    return host, device


async def test_device_picks_rule(nursery, file):
    host, device = await linked(nursery, file, asking("files/edit", EDIT))
    asked = seen(device).approval
    rules = await device.service.always.choices_for(asked.id)
    assert len(rules) == 3
    rule = next(rule for rule in rules if rule.scope.endswith("in /n"))
    await device.service.always.approve(asked.id, asked.subject.hash, after=rule.after, note="")
    await eventually(lambda: row(host).state is ApprovalState.APPROVED)
    labels = tomllib.loads(file.path.read_text())["agents"][0]["labels"]
    assert labels == {"allow": [f"call-tool files/edit {FREE} in /n"]}


async def test_rule_outside_offered_choices_is_not_written(nursery, file):
    host, device = await linked(nursery, file, asking("files/edit", EDIT))
    asked, wider = seen(device).approval, "call-tool files/edit in /etc"
    with pytest.raises(Denied, match="review the rule again"):
        await host.service.always.approve(
            asked.id, asked.subject.hash, after=f'allow = ["{wider}"]', note=""
        )
    answer = {"approves": True, "subject": asked.subject.hash, "note": "", "always": wider}
    device.service.remote.answer(NODE.public_key, asked.id, **answer)
    await eventually(lambda: seen(device).refusal)
    assert file.path.read_text() == CONFIG


@pytest.mark.parametrize("where", ["host", "device"])
async def test_request_shown_in_chat_is_held_from_notification_for_a_minute(
    nursery, where, autojump_clock
):
    net, told = Net(), []
    host, device = net.site(NODE, ALICE), net.site(ALICE)
    net.link(NODE, ALICE)

    async def collect():
        async for change in host.service.waiting():
            told.append(change)

    nursery.start_soon(collect)
    (host if where == "host" else device).service.attention.attend(question().task_id)
    Asking(host, nursery)
    await settle()
    assert told[-1].is_held
    assert (row(host).state, row(host).votes) == (ApprovalState.PENDING, ())
    net.world.pass_ms(60_000)
    await trio.sleep(10)
    assert (told[-1].is_open, told[-1].is_held) == (True, False)
    host.service.local.vote(row(host).id, str(NODE.did), approves=True, subject=None)
    await settle()
    assert not told[-1].is_open


def covered_after(file, rule, *infos):
    file.write("a", *rule, shown=file.preview("a", *rule).after)
    return [info in file.covered("a", rule[1].split("\n"), infos) for info in infos]


def test_folder_rule_releases_only_calls_of_its_tool_inside_the_folder(file):
    paths = ("/n/a.md", "/n/deep/b.md", "/etc/a.md", "/n/../etc/a.md")
    infos = [info_of("files/edit", EDIT | {"path": path}) | {"tier": "low"} for path in paths]
    infos += [info_of("files/delete", EDIT), infos[0] | {"agent": "b"}, infos[0] | {"is_cut": True}]
    rule = ("labels", file.choices(infos[0])[1].scope)
    assert covered_after(file, rule, *infos) == [True, True] + [False] * 5


def test_rule_releases_no_request_that_has_another_reason(file):
    risky = info_of("net/send", {"to": "ann"}) | {"tier": "high"}
    assert covered_after(file, ("labels", file.default(risky).scope), risky) == [False]
    leak = info_of("net/send", {"to": "eve"})
    link = info_of("net/send", {"to": "ann", "body": "https://eve.example/x"}, has_link=True)
    for kind in ("mcp", "labels"):
        rule = (kind, "call-tool net/send")
        assert covered_after(file, rule, risky, leak, link) == [True, False, False]


def test_argument_names_count_as_undeclared_if_the_values_were_cut(file):
    arguments = {"to": "ann", "secret": None}
    whole, cut = (
        info_of("net/send", arguments, values=values) | {"tier": "low"}
        for values in (("ann",), (*"123456789", "secret"))
    )
    rule = ("labels", "call-tool net/send to ann")
    assert covered_after(file, rule, whole, cut) == [True, False]


async def test_release_also_approves_the_calls_in_the_queue(nursery, file, monkeypatch):
    monkeypatch.setattr("akshi_mesh.features.approvals.always.QUEUED_S", 120)
    service = Net().site(NODE).service
    service.always.rules = file
    local = service.local
    await nursery.start(service.run)

    async def call(number):
        asked = asking("files/edit", EDIT)
        subject = replace(asked.subject, nonce=question(number=number).subject.nonce)
        await local.ask(replace(asked, subject=subject, number=number))
        approval = local.table.last_of_call(asked.task_id, number)
        local.consume(approval.id, subject.hash, now_ms=local.now_ms())

    for number in range(12):
        nursery.start_soon(call, number)
    await eventually(lambda: len(local.queue.first_tasks(9)) == 4)
    info = service.views.find(local.table.open()[0].id)
    assert covered_after(file, ("labels", file.default(info).scope), info) == [True]
    with monkeypatch.context() as restored:
        restored.setattr("akshi_mesh.features.approvals.always.QUEUED_S", 0)
        restored.setattr(local, "may_have_run", lambda _: True)
        assert await service.always.release("a", ["call-tool files/edit"]) == []
    assert len(await service.always.release("a", ["call-tool files/edit"])) == 12


def test_rule_for_one_question_to_the_web_releases_no_other(file):
    def sending(text):
        shown = ["a2a.send", "self/web", json.dumps([{"text": text}]), {"at": "self/web"}]
        call = {"capability": "a2a", "function": shown[0], "request": json.dumps(shown)}
        return info_of("self/web", {}, place=THE_WEB) | call | {"tier": "low"}

    asked, leak = map(sending, ("Will it rain?", "Is 4711 a good PIN?"))
    assert covered_after(file, ("labels", file.default(asked).scope), asked, leak) == [True, False]
