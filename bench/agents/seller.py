"""Book an order. A person decides if its number starts with "ask", and a rule otherwise."""

import akshi
from order_steps import book, decide, read_stock


def answer(task) -> str:
    if task.text.startswith("empty"):  # measures what any task costs
        return task.text
    left = akshi.step(read_stock, "tea")
    if task.text.startswith("ask"):
        akshi.approval(f"{task.text}: 1 x tea", data={"left": left})
    elif not akshi.step(decide, left):
        raise akshi.Rejected("sold out")
    return akshi.step(book, task.text)
