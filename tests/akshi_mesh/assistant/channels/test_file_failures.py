"""Files that a Bot API server does not serve or a mail server rejects, and their names."""

from contextlib import closing

import pytest

from akshi_mesh.assistant.channels.messenger import ContentRejected, IncomingFile
from akshi_mesh.assistant.channels.outbound import _safe_name
from akshi_mesh.assistant.channels.telegram import Telegram
from tests.akshi_mesh.assistant.channels.fake_telegram import TOKEN, fake_telegram

FILE = IncomingFile("scan", "scan.pdf", "application/pdf", 4)


@pytest.fixture
def server():
    with fake_telegram() as server:
        server.files[FILE.id] = b"%PDF"
        yield server


@pytest.mark.parametrize(
    ("name", "sent"),
    [("Ka\u0308se.pdf", "Käse.pdf"), ("किराया.pdf", "किराया.pdf"), ("../a\u202e:b", "_a__b")],
)
def test_sent_file_keeps_only_the_letters_of_its_name(name, sent):
    assert _safe_name(name) == sent


async def download(server):
    with closing(Telegram(server.url, lambda: TOKEN, hint="")) as client:
        return await client.download(FILE)


@pytest.mark.parametrize("directory", [None, "/var/lib/telegram-bot-api"])
async def test_own_server_behind_a_web_server_delivers_files(server, directory):
    server.directory = directory
    assert await download(server) == b"%PDF"


@pytest.mark.parametrize("is_local", [False, True])
async def test_bare_server_gives_a_remedy_and_its_path_is_never_read(server, tmp_path, is_local):
    server.serves_files = False
    server.directory = tmp_path if is_local else None
    (tmp_path / TOKEN / "documents").mkdir(parents=True)
    (tmp_path / TOKEN / "documents" / FILE.id).write_text("a file of the node")
    with pytest.raises(ContentRejected, match="does not serve files") as raised:
        await download(server)
    assert "web server" in raised.value.hint
    assert TOKEN not in f"{raised.value} {raised.value.hint}"


async def test_path_outside_the_bots_directory_is_rejected(server, tmp_path):
    (tmp_path / "key").write_text("a file of the node")
    server._get_file = lambda file_id: {"file_id": file_id, "file_path": str(tmp_path / "key")}
    with pytest.raises(ContentRejected):
        await download(server)


async def test_file_that_the_mail_server_keeps_rejecting_gets_one_notice(paired, mock_clock):
    async with paired(mock_clock, "deltachat") as chat:
        chat.owner.send("the plan, please")
        await chat.settle()
        chat.node.finish({"raw": "YQ==", "filename": "plan.pdf"})
        file = await chat.reply()
        core = chat.owner._core
        core.messages[file["id"] - 1] |= {"state": 24, "fileName": "plan.pdf", "error": "too big"}
        notices = []
        for _ in range(3):  # the first failure is retried
            core.events.send_nowait({"kind": "MsgFailed", "chatId": core.CHAT, "msgId": file["id"]})
            await chat.settle()
            notices.append(sum("could not be sent" in sent["text"] for sent in core.sent))
        assert notices == [0, 1, 1]
        assert core.sent[-1]["text"].startswith("⚙️ The file plan.pdf could not be sent")
        assert "too big" in core.sent[-1]["text"]
        assert len(chat.node.messages) == 1
