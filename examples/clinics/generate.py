"""Write random patients for three clinics, which differ in size, age and file format."""

import sqlite3
from contextlib import closing
from pathlib import Path

import numpy as np
import pandas as pd

random = np.random.default_rng(1)


def patients(count: int, mean_age: int) -> pd.DataFrame:
    age = random.normal(mean_age, 10, count).round()
    bmi = random.normal(26, 4, count).round(1)
    smoker = random.binomial(1, 0.25, count)
    risk = 1 / (1 + np.exp(5 - 0.04 * age - 0.06 * bmi - 0.8 * smoker))
    readmitted = random.binomial(1, risk)
    return pd.DataFrame({"age": age, "bmi": bmi, "smoker": smoker, "readmitted": readmitted})


tables = {"north": patients(2_000, 48), "south": patients(5_000, 55), "west": patients(1_000, 67)}
for clinic in tables:
    Path("data", clinic, "patients").mkdir(parents=True, exist_ok=True)
tables["north"].to_csv("data/north/patients/patients.csv", index=False)
tables["south"].to_parquet("data/south/patients/patients.parquet")
with closing(sqlite3.connect("data/west/patients/patients.sqlite")) as database:
    tables["west"].to_sql("patients", database, index=False, if_exists="replace")
