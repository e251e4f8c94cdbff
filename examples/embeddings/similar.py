"""Print the sentence that is closest in meaning to a question."""

from akshi_mesh.client import connect

QUESTION = "When will my parcel arrive?"
SENTENCES = ["The soup needs more salt.", "Delivery takes three days.", "Cats sleep a lot."]

with connect(home="node") as node:
    result = node.request("self/embed", {"texts": [QUESTION, *SENTENCES]})
question, *vectors = result["vectors"]
scores = [sum(a * b for a, b in zip(question, vector, strict=True)) for vector in vectors]
print(SENTENCES[scores.index(max(scores))])
