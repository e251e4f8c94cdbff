"""Work orders for an office and its inspectors' laptops. Each machine runs its own copy."""

import os
from contextlib import asynccontextmanager
from dataclasses import dataclass
from datetime import date
from pathlib import Path
from typing import Literal
from uuid import uuid4

from fastapi import FastAPI, Request
from fastapi.responses import RedirectResponse, StreamingResponse
from fastapi.templating import Jinja2Templates

from akshi_mesh.client import Error, File, connect

OFFICE = os.environ.get("OFFICE")  # the office's name as a peer; not set at the office itself


@dataclass
class Order:
    customer: str
    status: Literal["open", "started", "done"] = "open"
    due: date | None = None
    hours: float = 0.0
    notes: str = ""
    photo: File | None = None
    thumbnail: File | None = None


@asynccontextmanager
async def lifespan(app: FastAPI):
    async with connect(os.environ["NODE_URL"]) as node:  # the token is in AKSHI_CLIENT_TOKEN
        yield {"orders": node.records("orders", Order)}


app = FastAPI(lifespan=lifespan)
render = Jinja2Templates(Path(__file__).parent / "templates").TemplateResponse  # escapes values


@app.get("/")
async def show(request: Request, order: str = ""):
    orders = request.state.orders
    page = {
        "orders": await orders.list(order_by="due"),
        "unsynced": await orders.list(unsynced=OFFICE) if OFFICE else None,
        "selected": await orders.get(order) if order else None,
        "random_id": uuid4().hex,
    }
    return render(request, "orders.html", page)


@app.post("/")
async def save(request: Request, order: str, version: str, key: str, force: bool = False):
    orders = request.state.orders
    form = dict(await request.form())
    if photo := form.get("photo"):
        form["photo"] = File(photo.file, name=photo.filename)
    await orders.update(order, form, version=version, force=force, idempotency_key=key)
    return RedirectResponse(request.url.replace_query_params(order=order), 303)


@app.get("/image")  # The type is fixed, because a writer could upload a page with a script.
async def image(request: Request, order: str, field: str):
    return StreamingResponse(await request.state.orders.open(order, field), media_type="image/jpeg")


@app.get("/changes")
async def changes(request: Request, after: str):
    async def events():
        async with request.state.orders.watch(after=after) as stream:
            async for _ in stream:
                yield "data: changed\n\n"

    return StreamingResponse(events(), media_type="text/event-stream")


@app.exception_handler(Error)
async def explain(request: Request, error: Error):
    return render(request, "error.html", {"error": error}, status_code=400)
