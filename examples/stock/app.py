"""The stock of a headquarters, its depots and their laptops. Each runs a copy, also offline."""

import os
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from datetime import date
from typing import Annotated

from fastapi import Body, FastAPI, Header, Request
from fastapi.responses import JSONResponse

from akshi_mesh.client import Add, Error, Exclude, Include, connect

Key = Annotated[str, Header(alias="Idempotency-Key")]  # a request that is repeated counts once


@dataclass
class Item:
    name: str
    qty: int = 0
    expiry: date | None = None
    tags: list[str] = field(default_factory=list)


@asynccontextmanager
async def lifespan(app: FastAPI):
    async with connect(os.environ["NODE_URL"]) as node:  # the token is in AKSHI_CLIENT_TOKEN
        app.state.items = node.records("items", Item)
        app.state.prices = node.records("prices")
        yield


app = FastAPI(lifespan=lifespan)


async def page(*conditions, order_by: str, after: str | None):
    found = await app.state.items.find(*conditions, order_by=order_by, limit=20, after=after)
    return {
        "items": {record.id: record.value for record in found},
        "after": found.after,
        "matches": await app.state.items.count(*conditions),
        "units": await app.state.items.sum("qty", *conditions),
    }


@app.get("/items")
async def search(name: str = "", tag: str | None = None, after: str | None = None):
    tagged = [("tags", "has", tag)] if tag else []
    return await page(("name", "prefix", name), *tagged, order_by="name", after=after)


@app.get("/low")
async def low(below: int = 5, after: str | None = None):
    return await page(("qty", "<", below), order_by="qty", after=after)


@app.get("/expiring")
async def expiring(before: date, after: str | None = None):
    return await page(("expiry", "<", before), order_by="expiry", after=after)


@app.post("/items/{item}/loans")
async def lend(item: str, qty: Annotated[int, Body(embed=True, gt=0)], key: Key):
    loan = {"qty": Add(-qty), "tags": Include("on-loan")}
    await app.state.items.update(item, loan, idempotency_key=key)


@app.api_route("/items/{item}/tags/{tag}", methods=["PUT", "DELETE"])
async def set_tag(request: Request, item: str, tag: str):
    change = Include(tag) if request.method == "PUT" else Exclude(tag)
    await app.state.items.update(item, {"tags": change})


@app.put("/items/{item}/qty")
async def take_stock(item: str, qty: Annotated[int, Body(embed=True, ge=0)], key: Key):
    await app.state.items.update(item, {"qty": qty}, force=True, idempotency_key=key)


@app.get("/prices")
async def prices(after: str | None = None):
    found = await app.state.prices.find(limit=20, after=after)
    return {"items": {record.id: record.value for record in found}, "after": found.after}


@app.put("/prices/{item}")
async def set_price(item: str, cents: Annotated[int, Body(embed=True, ge=0)]):
    await app.state.prices.update(item, {"cents": cents}, force=True)  # only hq's node allows it


@app.exception_handler(Error)
async def explain(request: Request, error: Error):
    return JSONResponse({"error": str(error), "hint": error.hint}, status_code=400)
