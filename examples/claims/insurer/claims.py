"""The insurer's agent, which takes a claim from its first quote to its payment."""

import json
from dataclasses import dataclass
from decimal import Decimal

import akshi

SHOPS = ["shopa/garage", "shopb/garage"]
BANK = "http://127.0.0.1:8390/payments"
DAY = 86_400


@dataclass
class Claim:
    number: str
    iban: str


@dataclass
class Repaired:  # the shop sends this as an ordinary task
    job: str
    invoice: str


@akshi.repeatable(within=DAY)  # the bank remembers a key for a day
def pay(job: str, iban: str, amount: Decimal) -> str:
    body = json.dumps([iban, str(amount)])
    response = akshi.http.fetch(BANK, method="POST", headers={"Idempotency-Key": job}, body=body)
    return str(response.json()["id"])


@akshi.typed
def answer(claim: Claim | Repaired, task: akshi.Task) -> str | None:
    if isinstance(claim, Repaired):
        akshi.notify(claim.job, claim)
        return None
    answers = akshi.a2a.request_all(
        SHOPS, {"quote": claim.number}, files=task.files, returns=Decimal, timeout=DAY
    )
    quotes = [(price, shop) for shop, price in answers.items() if isinstance(price, Decimal)]
    if not quotes:
        raise akshi.Rejected("no shop sent a quote")
    amount, shop = min(quotes)
    if task.ask(f"Repair at {shop} for {amount}?", timeout=5 * DAY).text != "yes":
        raise akshi.Rejected("the customer declined")
    if amount > 1000:
        akshi.approval(f"Claim {claim.number}: {amount}")
    akshi.a2a.request(shop, {"book": task.id})  # a key that no customer can choose
    try:
        akshi.task.progress("in repair")
        akshi.receive(task.id, sender=shop, returns=Repaired, timeout=21 * DAY)
        return akshi.step(pay, task.id, claim.iban, amount)
    except akshi.Cancelled, TimeoutError:
        akshi.a2a.request(shop, {"unbook": task.id})
        raise
