import numpy as np
from pydantic import BaseModel, Field

import akshi


class Sample(BaseModel):
    values: list[float] = Field(min_length=1)


@akshi.typed
def answer(sample: Sample) -> float:
    """Return the median of a sample."""
    return float(np.median(sample.values))
