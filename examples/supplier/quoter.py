"""Quote an item from the supplier's stock and price list, and order it after an approval."""

import csv
import json
import os
from dataclasses import asdict, dataclass
from decimal import Decimal

import akshi
import boto3
from sqlalchemy import create_engine, make_url, text

ORDERS = "http://127.0.0.1:8099/orders"
# Neither has a credential: the node logs in to PostgreSQL, and signs each S3 request.
engine = create_engine(make_url(os.environ["DATABASE_URL"]).set(drivername="postgresql+psycopg"))
s3 = boto3.client("s3")


@dataclass
class Request:
    item: str
    quantity: int
    order: bool = False


@akshi.typed
def answer(request: Request) -> str:
    """Return the price of an item, and optionally order it."""
    with engine.connect() as database:
        query = text("SELECT quantity FROM stock WHERE item = :item")
        in_stock = database.scalar(query, {"item": request.item}) or 0
    if not 0 < request.quantity <= in_stock:
        return f"{in_stock} in stock"

    price_list = s3.get_object(Bucket="price-lists", Key="2027/prices.csv")["Body"].read()
    prices = dict(csv.reader(price_list.decode().splitlines()))
    quote = f"{request.quantity} {request.item}: {Decimal(prices[request.item]) * request.quantity}"
    if not request.order:
        return quote

    # The task has read private data, so this waits for the supplier's approval.
    placed = akshi.http.fetch(ORDERS, method="POST", body=json.dumps(asdict(request)))
    return f"{quote}, {placed.text}"
