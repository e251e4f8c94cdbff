"""An ordinary program with langgraph: a question on standard input, the answer on its output."""

import sys

import requests
from langchain_openai import ChatOpenAI
from langgraph.graph import START, MessagesState, StateGraph
from langgraph.prebuilt import ToolNode, tools_condition


def fetch(url: str) -> str:
    """Return the text of a web page."""
    return requests.get(url, timeout=300).text


model = ChatOpenAI(model="gpt-5", streaming=True).bind_tools([fetch])
graph = StateGraph(MessagesState)
graph.add_node("model", lambda state: {"messages": [model.invoke(state["messages"])]})
graph.add_node("tools", ToolNode([fetch]))
graph.add_edge(START, "model")
graph.add_conditional_edges("model", tools_condition)
graph.add_edge("tools", "model")
print(graph.compile().invoke({"messages": [("user", sys.stdin.read())]})["messages"][-1].text)
