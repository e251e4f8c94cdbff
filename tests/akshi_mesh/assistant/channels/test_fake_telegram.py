"""python-telegram-bot accepts the fake of Telegram's API."""

import asyncio

import pytest
import telegram

from tests.akshi_mesh.assistant.channels.fake_telegram import TOKEN, TelegramPhone, fake_telegram


async def converse(server):
    phone = TelegramPhone(server)
    phone.send_file("hello", "a.txt", b"content")
    async with telegram.Bot(TOKEN, f"{server.url}/bot", f"{server.url}/file/bot") as bot:
        (update,) = await bot.get_updates(allowed_updates=["message"])
        file = await update.message.document.get_file()
        assert await file.download_as_bytearray() == b"content"
        await bot.send_message(
            phone.chat.id,
            "Allow?",
            entities=[telegram.MessageEntity("bold", 0, 5)],
            link_preview_options=telegram.LinkPreviewOptions(is_disabled=True),
            reply_markup=telegram.InlineKeyboardMarkup.from_button(
                telegram.InlineKeyboardButton("Yes", callback_data="y")
            ),
        )
        phone.press(phone.see("Allow?"), "Yes")
        (update,) = await bot.get_updates(offset=update.update_id + 1)
        assert update.callback_query.data == "y"
        assert await bot.answer_callback_query(update.callback_query.id)
        await bot.send_document(phone.chat.id, b"reply", filename="b.txt")
        assert phone.see(file="b.txt")["data"] == b"reply"
        server.token = "1:revoked"
        with pytest.raises(telegram.error.InvalidToken):
            await bot.get_me()


def test_library_receives_downloads_sends_and_reads_errors():
    with fake_telegram() as server:
        asyncio.run(converse(server))
    assert server.violations == []
