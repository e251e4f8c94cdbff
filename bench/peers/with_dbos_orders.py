"""`agents/seller.py` as a DBOS workflow. DBOS keeps its checkpoints in the same PostgreSQL."""

import os
from collections.abc import Callable

from dbos import DBOS, SetWorkflowID
from starlette.applications import Starlette
from starlette.responses import JSONResponse
from starlette.routing import Route

from bench.agents import order_steps
from bench.peers import web

DECISION_S = 86_400


def main() -> None:
    read_stock = DBOS.step()(order_steps.read_stock)
    decide = DBOS.step()(order_steps.decide)
    book: Callable[[str], str] = DBOS.step()(order_steps.book)

    def answer(number: str) -> str:
        left = read_stock("tea")
        is_asking = number.startswith("ask")
        if not (DBOS.recv(timeout_seconds=DECISION_S) if is_asking else decide(left)):
            raise ValueError("rejected")
        return book(number)

    workflow = DBOS.workflow()(answer)

    def run(number: str) -> object:
        with SetWorkflowID(number):
            return workflow(number)

    def start(number: str) -> None:
        with SetWorkflowID(number):
            DBOS.start_workflow(workflow, number)

    def approve(number: str) -> object:
        DBOS.send(number, message=True)
        return DBOS.retrieve_workflow(number).get_result()

    def route(action: Callable[[str], object]) -> Route:
        path = f"/{action.__name__}/{{number}}"
        return Route(
            path,
            lambda request: JSONResponse(action(request.path_params["number"])),
            methods=["POST"],
        )

    settings = {"name": "bench", "log_level": "ERROR", "run_admin_server": False}
    DBOS(config={**settings, "system_database_url": os.environ["DATABASE_URL"]})
    DBOS.launch()
    web.serve(lambda _: Starlette(routes=[route(run), route(start), route(approve)]))


if __name__ == "__main__":
    main()
