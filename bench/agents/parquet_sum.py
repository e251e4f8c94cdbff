"""Sum a column of a Parquet file."""

import pyarrow as pa
from pyarrow import compute, parquet

pa.set_cpu_count(2)
pa.set_io_thread_count(2)


def total(path: str) -> str:
    return str(compute.sum(parquet.read_table(path, columns=["value"])["value"]).as_py())


def answer(task) -> str:
    return total(task.text)
