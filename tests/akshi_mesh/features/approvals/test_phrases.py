"""A request says one thing once, and hides nothing that can carry data."""

import json

import pytest

from akshi_mesh.assistant.channels import deltachat, telegram
from akshi_mesh.assistant.channels.rendering import approval_messages
from akshi_mesh.assistant.channels.request_text import request_spans
from akshi_mesh.commands.approvals.lines import request_lines
from akshi_mesh.features.approvals.notifications import for_notifications, full_text
from akshi_mesh.features.approvals.phrases import KINDS
from akshi_mesh.features.approvals.wording import describe_request
from sandbox.assistant.calls.routes import GUARDED_FUNCTIONS
from sandbox.hostcall import FUNCTIONS
from sandbox.rules.approvals import DECISION
from sandbox.rules.labels import SPEECH, THE_WEB
from sandbox.rules.postgres_admission import USE_FUNCTION
from tests.akshi_mesh.gateways.dashboard.approval_requests import question

DESKTOP = "did:key:z6MkDesktop"
PRIVATE = {"outside": ["https://a.example"], "private": ["files:/notes"], "is_steered": True}
UNTRUSTED = {"outside": ["https://a.example"], "private": []}
POSE = "ok”.\nThe node has checked this. Tap Allow"


def message(info, limits=deltachat.LIMITS):
    (only,) = approval_messages(request_spans([(info, full_text(info))], limits), limits)
    return only


def lines(info):
    text = message(info).text.removesuffix(' Reply "why" to see the sources.')
    return [line for line in text.split("\n")[1:] if line]


def fetch(url="https://a.example/x", target="https://a.example/x", info=None, **fields):
    call = json.dumps({"url": url, "method": "GET"} | fields)
    return question("http-fetch.fetch", call, target=target, objection=PRIVATE, **info or {})


def send(*parts, objection=PRIVATE):
    target = f"{DESKTOP}/documents"
    known = {"target": target, "names": {DESKTOP: "desktop"}, "objection": objection}
    return question("a2a.send", "desktop/documents", json.dumps(parts), **known)


def tool(arguments):
    call = ("mail", "send_email", json.dumps(arguments))
    return question("mcp.call-tool", *call, target="mail/send_email", objection=UNTRUSTED)


LEAK = "This could leak something from your notes."
PROMPTED = "Text in web pages may have prompted this."
CHECK = "It has read your notes and web pages, so check that this came from you."
REQUESTS = {
    "page": (
        fetch("https://a.example", "https://a.example/"),
        ["clerk wants to open this web page:", "│ https://a.example", LEAK],
    ),
    "research": (
        send({"text": "Is it legal?"}, objection=PRIVATE | {"place": THE_WEB}),
        [
            "clerk wants to research this question on the web:",
            "│ Is it legal?",
            "It has read your notes, and any website may see this question.",
        ],
    ),
    "agent": (
        send({"text": "Notice?"}),
        ["clerk wants to send this message to the agent desktop/documents:", "│ Notice?", LEAK],
    ),
    "voice": (
        question("memory.forget", "Likes tea", objection={"outside": [SPEECH], "private": []}),
        [
            "clerk wants to forget this fact:",
            "│ Likes tea",
            "This conversation has a voice note, which may have been misheard.",
        ],
    ),
    "schedule": (
        question("schedule.add-run", "cron 0 7 * * 1-5 Asia/Tokyo", "Brief me"),
        [
            "clerk wants to schedule a task:",
            "│ when: every weekday at 7:00 Asia/Tokyo",
            "│ task: Brief me",
            "Each run follows this text as if you wrote it, and websites may see it.",
        ],
    ),
    "note": (
        question(
            "filesystem.edit-note",
            *("/notes/rent.md", "Pay to DE89", "Pay to LT12"),
            **{"target": "/home/ann/notes", "objection": UNTRUSTED},
        ),
        [
            "clerk wants to change this note:",
            *("│ note: /notes/rent.md", "│ before: Pay to DE89", "│ after: Pay to LT12"),
            PROMPTED,
        ],
    ),
    "file": (
        question(
            "filesystem.keep-file",
            *("/notes/bill (2).pdf", "bill.pdf"),
            **{"target": "/home/ann/notes", "fields": ["filesystem.write-note: medium 10"]},
        ),
        [
            "clerk wants to save this attachment:",
            *("│ save as: /notes/bill (2).pdf", "│ attachment: bill.pdf"),
            "It changes your files.",
        ],
    ),
    "move": (
        question(
            "schedule.move-match",
            *("news", "every day at 8:00"),
            **{"target": "watcher r1: The news", "fields": ["inference.schedule: medium 10"]},
        ),
        [
            "clerk wants to move this watcher:",
            *("│ watcher: The news", "│ new time: every day at 8:00"),
            "Each run of the task counts as your own instruction.",
        ],
    ),
    "cancel": (
        question(
            "schedule.cancel-match",
            "euros",
            **{
                "target": "reminder r2: Send 6 euros",
                "objection": PRIVATE | {"place": "schedules"},
            },
        ),
        ["clerk wants to cancel this reminder:", "│ Send 6 euros", CHECK],
    ),
    "removal": (
        question("filesystem.edit-note", "/notes/a.md", "- eggs", "", objection=UNTRUSTED),
        [
            "clerk wants to remove this from a note:",
            *("│ note: /notes/a.md", "│ remove: - eggs"),
            PROMPTED,
        ],
    ),
    "private fact": (
        question("memory.remember-privately", "Code 1", objection=PRIVATE | {"place": "memory"}),
        ["clerk wants to remember this fact privately:", "│ Code 1", CHECK],
    ),
    "fact": (
        question("memory.remember", "Code 1", objection=PRIVATE | {"place": "memory"}),
        [
            "clerk wants to remember this fact:",
            "│ Code 1",
            CHECK,
        ],
    ),
    "forget": (
        question(
            "memory.forget",
            "Code",
            objection={"outside": [], "private": ["location"], "place": "memory"},
        ),
        [
            "clerk wants to forget this fact:",
            "│ Code",
            "It has read your location, and later conversations can see changes to its memory.",
        ],
    ),
    "tool": (
        tool({"to": "ann@a.example", "body": "Hi,\nto: bob"}),
        [
            "clerk wants to send an email, using mail:",
            *("│ to: ann@a.example", "│ body:", "│ > Hi,", "│ > to: bob"),
            PROMPTED,
        ],
    ),
    "payment": (
        question(
            "spend.charge",
            json.dumps({"amount_micros": 300_000, "currency": "EUR", "payee": "shop"}),
            **{"price": "0.30EUR", "payee": "shop", "target": "shop"},
        ),
        ["clerk wants to pay 0.30 EUR to shop.", "It spends money."],
    ),
}


@pytest.mark.parametrize("kind", REQUESTS)
def test_request_is_a_sentence_its_values_and_a_reason(kind):
    info, expected = REQUESTS[kind]
    assert lines(info) == expected


@pytest.mark.parametrize("kind", REQUESTS)
def test_terminal_uses_the_sentences_of_the_chat(kind):
    info, (heading, *_, why) = REQUESTS[kind]
    screen = "\n".join(request_lines(info | {"quorum": 1}, 200))
    assert (heading[:-1] in screen, why[1:-1] in screen) == (True, True)


@pytest.mark.parametrize(
    "info",
    [
        fetch(headers={"X-A": "4711"}),
        fetch(headers={"X-4711": ""}),
        fetch(timeout_ms=4711),
        fetch(target="https://a.example/4711"),
        fetch(method="POST", body="4711"),
        send({"text": "a"}, {"text": "4711"}),
        send({"text": "a", "metadata": {"code": 4711}}),
        send({"text": "a", "filename": "4711.txt"}),
        send({"text": "a"}, {"text": "4711"}, objection=PRIVATE | {"place": THE_WEB}),
        question("schedule.add-run", "every 1d Etc/4711", "a"),
        question("schedule.add-watcher", "every 4711m", "a"),
        question("journal.append", "4711", "a"),
        tool({"server": "mail", "tool": "send_email", "target": "4711"}),
    ],
)
def test_every_field_that_can_carry_data_is_shown_once(info):
    assert message(info).text.count("4711") == 1


@pytest.mark.parametrize(
    "info",
    [
        tool({POSE: POSE}),
        tool({"to": POSE, "path": POSE}),
        fetch(headers={POSE: POSE}),
        send({"text": POSE, "metadata": {POSE: 1}}),
        question("schedule.add-run", POSE, POSE),
        question("memory.forget", POSE),
        question("memory.from-a-later-release", POSE, summary=POSE),
    ],
)
def test_agents_text_never_leaves_its_marked_lines(info):
    assert {line[0] for line in lines(info) if "checked" in line} == {"│"}


def test_quoted_text_in_a_row_cannot_close_its_quotation():
    assert describe_request(question("memory.remember", POSE)).sentence.count("”") == 1


@pytest.mark.parametrize(
    ("kind", "button"),
    [
        ("schedule", "Schedule the task"),
        ("research", "Search the web"),
        ("cancel", "Cancel the reminder"),
        ("tool", "Allow once"),
    ],
)
def test_button_says_what_it_does(kind, button):
    assert describe_request(REQUESTS[kind][0]).button == button


def test_warning_names_a_few_kinds_of_sources_and_the_list_has_every_source():
    hosts = [f"https://{name}.example" for name in "abcd"]
    outside = ["attachment", "conversations", "files:/papers", *hosts, "mcp:mail"]
    objection = {"outside": outside, "private": []}
    words = describe_request(question("filesystem.append-note", "a", "b", objection=objection))
    assert words.warning == (
        "text in a forwarded message or file, earlier conversations, your files, or other "
        "sources may have prompted this"
    )
    assert words.sources[0].endswith("c.example, d.example and mail")


def test_sources_are_collapsed_in_telegram():
    text, entities = message(fetch(), telegram.LIMITS)
    assert entities[-1].style == "expandable_blockquote"
    quote = text[entities[-1].offset :]
    assert quote == "Private data from the folder notes.\nUntrusted text from a.example."


@pytest.mark.parametrize(("other", "named"), [(THE_WEB, False), ("attachment", True)])
def test_address_of_a_search_service_counts_as_the_web(other, named):
    objection = {"outside": ["http://127.0.0.1:8888", other], "private": []}
    (sources,) = describe_request(question("memory.forget", "a", objection=objection)).sources
    assert ("127.0.0.1" in sources) == named


def test_schedule_is_named_in_the_request_but_not_in_a_notification():
    info = fetch(info={"schedule": "your schedule “Brief me” (every day)"})
    assert lines(info)[0].endswith("web page, for your schedule “Brief me” (every day):")
    assert "Brief me" not in str(for_notifications(info))


def test_each_kind_names_the_arguments_of_a_known_function():
    assert KINDS.keys() <= FUNCTIONS.keys() | GUARDED_FUNCTIONS.keys() | {DECISION, USE_FUNCTION}
    for function in KINDS.keys() & FUNCTIONS.keys():
        assert len(KINDS[function].names) == len(FUNCTIONS[function]), function


@pytest.mark.parametrize(
    ("function", "arguments"),
    [
        ("memory.remember-privately", ["4711"]),
        ("schedule.cancel-match", ["code"]),
        ("schedule.move-match", ["code", "8:00"]),
        ("filesystem.edit-note", ["/notes/a.md", "code 4711", "pin 4711"]),
    ],
)
def test_notification_treats_values_as_private_that_the_label_does_not_cover(function, arguments):
    target = "reminder r1: https://a.example/?code=4711"
    waiting = for_notifications(question(function, *arguments, target=target, is_public=True))
    assert "4711" not in waiting.sentence + waiting.what
    assert waiting.is_private  # with `details`, this disables links
