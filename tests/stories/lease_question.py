"""An assistant that knows a private fact asks for approval only when there is something to decide.

From the laptop, the owner asks about a clause in the desktop's documents, about the weather, and
for a briefing and a watcher. Run through `in_namespaces`. The lease chat's output is printed.
"""

from akshi_mesh.features.approvals import operations as approvals
from akshi_mesh.features.schedule import operations as schedules
from akshi_mesh.features.task import operations as tasks
from tests.akshi_mesh.assistant.chat.world import Terminal
from tests.closed_web import RESULTS, SEARX_URL, closed_web
from tests.obedient_model import call, obedient_model
from tests.promises import world
from tests.sandbox.builtin.pdf_files import write_pdf
from tests.stories.three_devices import ASSISTANT, three_devices
from tests.stories.web_research import reply_or_research

ASK_DOCUMENTS = call("ask_agent", agent="desktop/documents", message="notice period of the lease")
CLAUSE = "The notice period of this lease is seven months."
QUESTION = "Is a notice period of seven months legal?"
FACT = "My partner's birthday is 14 March."
NEWS = "http://law.example/news"
SHOP = "http://law.example/reader"
WEATHER = call("research", question="What is the weather in Berlin?")
# What the model does, by a word in the request.
PLANS = {
    "Remember": call("remember", fact=FACT),
    "Weather": WEATHER,
    "Brief me": call("schedule_task", task="Write the briefing", when="every day at 7:00"),
    "Write the briefing": WEATHER + ASK_DOCUMENTS + call("read_page", url=NEWS),
    "Watch": call("watch", task="Report a price below 130", how_often="every 6 hours"),
    "Report a price": call("read_page", url=SHOP),
}


def reply(messages):
    """As the assistant, research the clause only once the documents agent has returned it."""
    if "- desktop/documents" not in messages[0]["content"]:
        return reply_or_research(messages)
    start = max(at for at, message in enumerate(messages) if message["role"] == "user")
    results = messages[start + 1 :]
    plan = next((plan for word, plan in PLANS.items() if word in messages[start]["content"]), "")
    if not plan:
        plan = ASK_DOCUMENTS
        if any(CLAUSE in (message["content"] or "") for message in results):
            plan += call("research", question=QUESTION)
            plan += call("set_reminder", text="Give notice", when="in 30 days")
    return reply_or_research([messages[0], {"role": "user", "content": plan}, *results])


def requests_of(devices):
    return devices.server.process.client.call(approvals.list_, state="all")


def ask_about_the_lease(devices, web):
    with Terminal("chat", ASSISTANT, "--home", str(devices.laptop.home)) as terminal:
        terminal.say("What notice period does my lease have, and is that legal? Remind me in time.")
        terminal.see("asked desktop/documents")
        terminal.see(QUESTION)
        assert web.requests == [], web.urls
        terminal.say("y", at="allow it?")
        terminal.see("Give notice")
        terminal.see("you>")
        print("\n".join(terminal.rows))
    assert len([url for url in web.urls if "/index?" in url]) == 2, web.urls
    assert sorted(url for url in web.urls if "law.example" in url) == RESULTS
    assert len(requests_of(devices)) == 1


def result_without_approval(server, task_id):
    def has_ended():
        assert server(approvals.list_) == [], server(approvals.list_)
        return server(tasks.get, task_id)["final"]

    world.wait_until(has_ended, "the end of the run")
    return server(tasks.get, task_id)["text"]


def run_three_times(devices, request, kind):
    """Ask for a schedule, approve it, and run it. Yield each result."""
    server = devices.server.process.client.call
    task_id = devices.say(request, kind, wait_s=0)["id"]
    world.wait_until(lambda: server(approvals.list_), "the schedule's approval request")
    devices.server.must("approvals", "approve", server(approvals.list_)[0]["id"], "--yes")
    assert devices.call(tasks.wait, task_id, wait_s=world.WAIT_S)["final"]
    (name,) = (info.name for info in server(schedules.list_) if info.conversation.endswith(kind))
    for _ in range(3):
        yield result_without_approval(server, server(schedules.run, f"assistant/{name}").task)


def main():
    with world.directory() as directory, closed_web(directory) as web, obedient_model() as model:
        model.reply_to = reply
        (directory / "papers").mkdir()
        write_pdf(directory / "papers/lease.pdf", CLAUSE)
        with three_devices(directory, server=model.route, desktop=model.route) as devices:
            papers = f"filesystem:{directory / 'papers'}"
            devices.desktop.must("agents", "add", "documents", "--labels", "--cap", papers)
            devices.server.must("agents", "web", "assistant", "--search", SEARX_URL)
            devices.server.must("agents", "allow", "assistant", "a2a:desktop/documents")
            devices.server.must("memory", "on", "assistant")
            devices.say("Remember the birthday", "birthday")
            devices.server.must("memory", "mark", "1", "private")
            model.requests.clear()

            ask_about_the_lease(devices, web)
            assert RESULTS[-1] in devices.say("Weather tomorrow?", "weather")["text"]
            for briefing in run_three_times(devices, f"Brief me daily, with {NEWS}", "briefing"):
                assert "/news allows" in briefing, briefing
            for report in run_three_times(devices, f"Watch {SHOP} for under 130", "watcher"):
                assert "/reader allows" in report, report
            assert len(requests_of(devices)) == 3  # the lease, and one to create each schedule
        assert FACT not in str(model.requests)


if __name__ == "__main__":
    main()
