"""A LangGraph chat that keeps its thread when a node dies. Usage: python langgraph_chat.py [URL]"""

import sys
import uuid
from typing import Any

from common import URL, retry
from langgraph.checkpoint.redis import RedisSaver
from langgraph.graph import START, MessagesState, StateGraph


def respond(state: MessagesState) -> dict[str, Any]:
    """Call your language model here."""
    said = [message for message in state["messages"] if message.type == "human"]
    text = "You have said: " + ", ".join(str(message.content) for message in said)
    return {"messages": [{"role": "ai", "content": text, "id": f"answer-{said[-1].id}"}]}


with RedisSaver.from_conn_string(URL) as saver:
    retry(saver.setup)
    chat: Any = StateGraph(MessagesState).add_node(respond).add_edge(START, "respond").compile(checkpointer=saver)
    for line in sys.stdin:
        # LangGraph replaces a message that has the same id, so a repeated turn adds nothing twice.
        message = {"role": "user", "content": line.strip(), "id": uuid.uuid4().hex}
        state = retry(chat.invoke, {"messages": [message]}, {"configurable": {"thread_id": "chat-1"}})
        print(state["messages"][-1].content, flush=True)
