"""Collect statistics from all clinics, and fit a logistic regression with Newton steps."""

import sys

import numpy as np

from akshi_mesh.client import Error, connect

weights = np.zeros(4)  # the intercept, age, BMI and smoking
with connect(home="coordinator") as node:
    for number in range(1, 11):
        answers = node.request_all("@clinics/stats", weights, wait_s=30)
        sums = []
        for clinic, answer in answers.items():
            if isinstance(answer, Error):
                print(f"round {number} is without {clinic}: {answer}")
            else:
                sums.append(answer)
        if not sums:
            sys.exit("no clinic answered")
        gradient = np.sum([part["gradient"] for part in sums], axis=0)
        hessian = np.sum([part["hessian"] for part in sums], axis=0)
        step = np.linalg.solve(hessian, gradient)
        weights -= step

patients = sum(part["patients"] for part in sums)
print(f"{patients} patients in {len(sums)} of {len(answers)} clinics")
for column in sums[0]["totals"]:
    print(f"mean {column}: {sum(part['totals'][column] for part in sums) / patients:.2f}")
print("weights:", *weights.round(5))
if len(sums) < len(answers) or abs(step).max() > 1e-4:
    sys.exit("the weights have not converged on all the data; run this again")
