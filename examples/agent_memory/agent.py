"""A LangGraph agent keeps its conversation and its semantic memory when the node that it talks to dies.

pip install -r examples/agent_memory/requirements.txt
python examples/agent_memory/agent.py --quorate target/release/quorate

The agent has one URL, which lists all nodes as Sentinels, so its library finds a running node by itself.

The first run downloads sentence-transformers/all-MiniLM-L6-v2 in ONNX form (90 MB), which needs no torch. The agent
has no language model: it stores statements, and answers a question with the memory that is closest in meaning.
"""

import argparse
import contextlib
import shutil
import subprocess
import sys
import tempfile
import time
import uuid
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import numpy as np
import onnxruntime
import redis
from huggingface_hub import hf_hub_download
from langgraph.checkpoint.redis import RedisSaver
from langgraph.graph import START, MessagesState, StateGraph
from langgraph.store.base import BaseStore
from langgraph.store.redis import RedisStore
from tokenizers import Tokenizer

MODEL = "Xenova/all-MiniLM-L6-v2"
DIMENSIONS = 384
MEMORIES = ("ann", "memories")
STATEMENTS = ("I am allergic to peanuts.", "My sister lives in Lisbon.", "I play the cello on Sundays.")
QUESTIONS = ("Which food must I avoid?", "Where is my family?", "What instrument do I know?")


class Embedder:
    """Mean pooling of the model's token vectors, as sentence-transformers does it."""

    def __init__(self, model: str) -> None:
        def file(name: str) -> str:
            return str(Path(model, name)) if Path(model).is_dir() else str(hf_hub_download(model, name))

        tokenizer = Tokenizer.from_file(file("tokenizer.json"))
        tokenizer.padding = None
        self._tokenizer = tokenizer.compile()
        self._session = onnxruntime.InferenceSession(file("onnx/model.onnx"))

    def __call__(self, texts: Sequence[str]) -> list[list[float]]:
        return [self._embed(text) for text in texts]

    def _embed(self, text: str) -> list[float]:
        ids = np.array([self._tokenizer.encode(text).ids], dtype=np.int64)
        inputs = {"input_ids": ids, "attention_mask": np.ones_like(ids), "token_type_ids": np.zeros_like(ids)}
        return [float(value) for value in self._session.run(None, inputs)[0][0].mean(axis=0)]


def respond(state: MessagesState, *, store: BaseStore) -> dict[str, Any]:
    text = str(state["messages"][-1].content)
    if not text.endswith("?"):
        store.put(MEMORIES, uuid.uuid4().hex, {"text": text})
        return {"messages": [("ai", "Noted.")]}
    found = store.search(MEMORIES, query=text, limit=1)
    return {"messages": [("ai", f"You told me: {found[0].value['text']}" if found else "I do not know.")]}


def converse(url: str, embedder: Embedder, lines: Sequence[str]) -> list[str]:
    """Says each line to an agent that has nothing in memory. Returns the whole conversation so far."""
    index: Any = {"dims": DIMENSIONS, "embed": embedder, "fields": ["text"]}
    with RedisSaver.from_conn_string(url) as saver, RedisStore.from_conn_string(url, index=index) as store:
        saver.setup()
        store.setup()
        builder = StateGraph(MessagesState).add_node("respond", respond).add_edge(START, "respond")
        agent: Any = builder.compile(checkpointer=saver, store=store)
        for line in lines:
            state = agent.invoke({"messages": [("user", line)]}, {"configurable": {"thread_id": "ann"}})
            print(f"  Ann:   {line}\n  Agent: {state['messages'][-1].content}")
        return [message.content for message in state["messages"]]


def wait_until_ready(url: str) -> None:
    deadline = time.monotonic() + 30
    with redis.Redis.from_url(url) as client:
        while time.monotonic() < deadline:
            # A script runs once the node has loaded its data and knows a leader.
            with contextlib.suppress(redis.RedisError):
                client.eval("return 1", 0)
                return
            time.sleep(0.1)
    sys.exit(f"{url} did not answer within 30 s; if its port is taken, pass another --base-port")


def find_leader(url: str) -> str:
    with redis.Redis.from_url(url, decode_responses=True) as client:
        host, port = client.execute_command("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "default")
    return f"redis://{host}:{port}"


@contextlib.contextmanager
def cluster(binary: str, base_port: int, native: bool) -> Iterator[dict[str, subprocess.Popen[bytes]]]:
    """The nodes of a cluster in a temporary directory, by their URLs, and then its native client."""
    nodes = {}
    with tempfile.TemporaryDirectory() as directory, contextlib.ExitStack() as stack:
        count, kind = (4, ["--protocol", "pbft", "--clients", "1"]) if native else (3, [])
        init = ["init", "--nodes", str(count), *kind, "--base-port", str(base_port), "--dir", directory]
        subprocess.run([binary, *init], check=True, stdout=subprocess.DEVNULL)
        starts = [[binary, "start", "--config", f"{directory}/node-{number + 1}.toml"] for number in range(count)]
        if native:
            files = ["--config", f"{directory}/node-1.toml", "--key-file", f"{directory}/client-64.key"]
            starts.append([binary, "client", *files, "--listen", f"127.0.0.1:{base_port + count + 1}"])
        for number, start in enumerate(starts, 1):
            process = stack.enter_context(subprocess.Popen(start, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL))
            stack.callback(process.kill)
            nodes[f"redis://127.0.0.1:{base_port + number}"] = process
        for url in nodes:
            wait_until_ready(url)
        yield nodes


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--quorate", default="quorate", help="the quorate binary")
    parser.add_argument("--base-port", type=int, default=7600, help="node K serves clients on this port plus K")
    parser.add_argument("--model", default=MODEL, help="a Hugging Face repository, or a folder with its files")
    parser.add_argument("--native", action="store_true", help="use four PBFT nodes through `quorate client`")
    arguments = parser.parse_args()
    if not shutil.which(arguments.quorate):
        parser.error(f"{arguments.quorate} is not a program; run `cargo build --release` and pass --quorate")
    embedder = Embedder(arguments.model)
    with cluster(arguments.quorate, arguments.base_port, arguments.native) as nodes:
        addresses = [url.removeprefix("redis://") for url in nodes]
        url = f"redis://{addresses[-1]}" if arguments.native else f"redis+sentinel://{','.join(addresses)}/default"
        print(f"Talking to {url}")
        before = converse(url, embedder, STATEMENTS)
        leader = find_leader(next(iter(nodes)))
        nodes[leader].kill()
        nodes[leader].wait()
        print(f"Killed the leader at {leader}")
        after = converse(url, embedder, QUESTIONS)
    answers = after[len(before) + 1 :: 2]
    if after[: len(before)] != before or answers != [f"You told me: {text}" for text in STATEMENTS]:
        sys.exit("The agent has lost a message or a memory.")
    print(f"The conversation has all {len(after)} messages, and every memory was found.")


if __name__ == "__main__":
    main()
