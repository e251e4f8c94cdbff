"""An agent whose libraries expect an ordinary machine."""

import json
import tempfile
import time


def with_sklearn():
    import numpy as np
    import psutil  # noqa: F401 - joblib uses it if it is installed
    from sklearn.linear_model import LogisticRegression
    from sklearn.model_selection import cross_val_score

    samples = np.random.default_rng(1).normal(size=(200_000, 50))  # 80 MB, shared through /tmp
    scores = cross_val_score(LogisticRegression(), samples, samples[:, 0] > 0, cv=3, n_jobs=2)
    return scores.round(2).tolist()


def with_failing_job():
    """joblib kills its other workers after an error, and would wait forever if that failed."""
    from joblib import Parallel, delayed

    try:
        Parallel(n_jobs=2)(delayed(time.sleep)(seconds) for seconds in (600, -1))
    except ValueError as error:
        return [str(error), Parallel(n_jobs=2)(delayed(abs)(-number) for number in (1, 2))]


def with_duckdb(has_folder=True):
    import duckdb

    with duckdb.connect(config={"memory_limit": "100MB", "threads": 2}) as database:
        database.execute("SET enable_progress_bar = false")  # it goes to standard output
        if has_folder:
            database.execute(f"SET temp_directory = '{tempfile.mkdtemp()}'")
        database.execute("CREATE TABLE sales AS SELECT i, hash(i) AS h FROM range(10000000) t(i)")
        (spilled,) = database.sql("SELECT sum(size) FROM duckdb_temporary_files()").fetchall()[0]
        return [spilled > 20e6, *database.sql("SELECT sum(i), max(h) FROM sales").fetchall()[0]]


def with_default_spill():
    return with_duckdb(has_folder=False)


def with_memory():
    import duckdb
    import psutil

    (limit,) = duckdb.sql("SELECT current_setting('memory_limit')").fetchall()[0]
    return [psutil.virtual_memory().total >> 20, limit]


def answer(task):
    return json.dumps(globals()[f"with_{task.text}"]())
