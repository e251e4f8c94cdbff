"""Quote an item from the supplier's stock and price list, and book it after an approval."""

import csv
import os
from dataclasses import dataclass
from decimal import Decimal

import akshi
import boto3
from sqlalchemy import create_engine, make_url, text

# Neither has a credential: the node logs in to PostgreSQL, and signs each S3 request.
engine = create_engine(make_url(os.environ["DATABASE_URL"]).set(drivername="postgresql+psycopg"))
s3 = boto3.client("s3")
STOCK = text("SELECT quantity FROM stock WHERE item = :item")
TAKE = text("UPDATE stock SET quantity = quantity - :n WHERE item = :item RETURNING quantity")
BOOK = text("INSERT INTO orders (item, quantity) VALUES (:item, :n) RETURNING id")


@dataclass
class Request:
    item: str
    quantity: int
    order: bool = False


def price_of(request: Request) -> Decimal:
    with engine.connect() as database:
        in_stock = database.scalar(STOCK, {"item": request.item}) or 0
    if not 0 < request.quantity <= in_stock:
        raise akshi.Rejected(f"{in_stock} in stock")
    price_list = s3.get_object(Bucket="price-lists", Key="2027/prices.csv")["Body"].read()
    prices = dict(csv.reader(price_list.decode().splitlines()))
    return Decimal(prices[request.item]) * request.quantity


def book(request: Request) -> int:
    values = {"item": request.item, "n": request.quantity}
    with engine.begin() as database:  # an exception rolls it back
        if database.scalar(TAKE, values) < 0:
            raise akshi.Rejected("sold out while the order waited")
        return database.scalar(BOOK, values)


@akshi.typed
def answer(request: Request) -> str:
    """Return the price of an item, and optionally order it."""
    quote = f"{request.quantity} {request.item}: {akshi.step(price_of, request)}"
    if not request.order:
        return quote
    akshi.approval(quote)  # this may take days, and raises unless it is approved
    return f"{quote}, order {akshi.step(book, request)}"
