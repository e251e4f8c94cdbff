"""Answer with sums over this clinic's patients, and never with their rows."""

import sqlite3
from contextlib import closing
from pathlib import Path

import akshi
import numpy as np
import pandas as pd
from pydantic import BaseModel

FEATURES = ["age", "bmi", "smoker"]


class Sums(BaseModel):
    patients: int
    totals: dict[str, float]
    gradient: list[float]  # of a logistic regression's loss, like `hessian`
    hessian: list[list[float]]


def load() -> pd.DataFrame:
    (path,) = Path("/patients").glob("patients.*")
    if path.suffix == ".sqlite":
        with closing(sqlite3.connect(path)) as database:
            return pd.read_sql("SELECT * FROM patients", database)
    return pd.read_csv(path) if path.suffix == ".csv" else pd.read_parquet(path)


@akshi.typed
def answer(weights: list[float]) -> Sums:
    table = load()[[*FEATURES, "readmitted"]]
    x = np.column_stack([np.ones(len(table)), table[FEATURES]])
    risk = 1 / (1 + np.exp(-x @ weights))
    return Sums(
        patients=len(table),
        totals=table.sum().to_dict(),
        gradient=x.T @ (risk - table["readmitted"]),
        hessian=x.T * risk * (1 - risk) @ x,
    )
