"""An agent that does real work with the library that its task names."""

import io
import math

import akshi

ROWS = 2_000_000


def with_pydantic():
    from pydantic import BaseModel, TypeAdapter, ValidationError

    class Line(BaseModel):
        count: int

    lines = TypeAdapter(list[Line])
    total = sum(line.count for line in lines.validate_python([{"count": "2"}] * 50_000))
    try:
        lines.validate_python([{"count": 1}, {"count": "many"}])
    except ValidationError as error:
        return [total, *error.errors()[0]["loc"]]


def with_numpy():
    import numpy as np

    matrix = np.random.default_rng(1).normal(size=(1_500, 1_500))
    return np.linalg.solve(matrix, matrix @ np.arange(1_500)).round().sum()


def with_pandas():
    import pandas as pd

    times = pd.date_range("2026-01-01", periods=ROWS, freq="s", tz="Europe/Oslo")
    frame = pd.DataFrame({"time": times, "price": 2})
    daily = frame.groupby(frame.time.dt.day).price.sum()
    return pd.read_csv(io.StringIO(daily.to_csv())).price.to_numpy()[:2]


def with_pyarrow():
    import pyarrow as pa
    from pyarrow import compute, dataset, parquet

    parquet.write_table(pa.table({"n": range(ROWS)}), "/tmp/n.parquet", row_group_size=100_000)
    return dataset.dataset("/tmp/n.parquet").to_table(filter=compute.field("n") >= 500).num_rows


def with_polars():
    import polars as pl

    pl.DataFrame({"n": range(ROWS)}).write_csv("/tmp/n.csv")
    groups = pl.scan_csv("/tmp/n.csv").group_by(pl.col("n") % 2).len().collect()
    return groups["len"].to_list()


def with_sklearn():
    from sklearn.datasets import load_digits
    from sklearn.ensemble import HistGradientBoostingClassifier, RandomForestClassifier
    from sklearn.model_selection import cross_val_score

    digits = load_digits(return_X_y=True)
    in_processes = cross_val_score(RandomForestClassifier(random_state=1), *digits, n_jobs=2)
    with_openmp = HistGradientBoostingClassifier(max_iter=10).fit(*digits).score(*digits)
    return [in_processes.mean() > 0.9, with_openmp > 0.9]


def with_scipy():
    import numpy as np
    from scipy import fft, integrate, optimize

    signal = np.sin(2 * math.pi * 50 * np.arange(ROWS) / ROWS)
    minimum = optimize.minimize(optimize.rosen, [3, -1]).x
    area, _ = integrate.quad(math.sin, 0, math.pi)
    return [abs(fft.rfft(signal, workers=-1)).argmax(), minimum.round(2), round(area, 6)]


def with_pillow():
    from PIL import Image

    photo = io.BytesIO()
    Image.radial_gradient("L").convert("RGB").resize((6_000, 4_000)).save(photo, "JPEG")
    with Image.open(photo) as image:
        image.thumbnail((300, 300))
        return image.size


def with_matplotlib():
    from matplotlib import pyplot

    pyplot.plot(range(100))
    pyplot.title(r"Growth of $x^2$")
    chart = io.BytesIO()
    pyplot.savefig(chart, format="png")
    chart.seek(0)
    return pyplot.imread(chart).shape


def with_lxml():
    from lxml import etree

    orders = etree.fromstring("<orders>" + '<order price="3"/>' * 200_000 + "</orders>")
    return orders.xpath("sum(order/@price)")


def with_openai():
    from openai import OpenAI

    messages = [{"role": "user", "content": "tokens 3 0"}]
    chunks = OpenAI().chat.completions.create(model="mock", messages=messages, stream=True)
    return "".join(choice.delta.content or "" for chunk in chunks for choice in chunk.choices)


def answer(task: akshi.Task):
    return {"result": globals()[f"with_{task.text}"]()}
