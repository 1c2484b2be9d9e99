"""The cases of `search`. It prints their tables as JSON, each a list of rows of which the first is the head."""

# The environment of the lints lacks the libraries.
# mypy: disable-error-code="import-not-found, import-untyped"

import ast
import json
import os
import random
import re
import shutil
import statistics
import subprocess
import sys
import sysconfig
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import Any

import faiss
import numpy as np
import onnxruntime
import psycopg
import tokenizers
from huggingface_hub import hf_hub_download
from local_cluster import sandbox

from .clients import Command, Resp
from .cluster import Cluster
from .figures import rounded
from .model import Setup

Table = list[list[str]]
# Takes the number of a query, and returns those of its results.
Search = Callable[[int], list[int]]

DIMENSIONS, QUERIES, KINDS = 384, 200, 5
MODEL = "Xenova/all-MiniLM-L6-v2"
# The defaults of a host with 4 GiB.
LIMITS = "--set store.maxmemory=16GiB --set store.cache_bytes=2GiB --set store.ram_bytes=3GiB"
KNN = "=>[KNN 10 @v $q]"


def _create(client: Resp, name: str, fields: str, algorithm: str) -> None:
    client.call(*f"FT.CREATE {name} PREFIX 1 m: SCHEMA {fields} v VECTOR {algorithm} 6 TYPE FLOAT32 DIM {DIMENSIONS} DISTANCE_METRIC COSINE".split())


def _write(client: Resp, commands: list[Command]) -> None:
    for first in range(0, len(commands), 200):
        client.call_encoded(Resp.encode(commands[first : first + 200]), len(commands[first : first + 200]))


def _await_graph(client: Resp, name: str) -> None:
    while b"vectors_pending" in (info := client.call("FT.INFO", name)) or info[info.index(b"indexing") + 1]:
        time.sleep(0.2)


def _searcher(client: Resp, name: str, query: str, vectors: Any, *options: str) -> Search:
    def search(number: int) -> list[int]:
        parameters: Command = ("PARAMS", 2, "q", vectors[number].tobytes()) if "$q" in query else ()
        return [int(key[2:]) for key in client.call("FT.SEARCH", name, query, "NOCONTENT", *options, *parameters, "DIALECT", 2)[1:]]

    return search


def _nearest(points: Any, queries: Any, is_allowed: Any) -> list[set[int]]:
    return [set(np.argpartition(np.where(is_allowed, -(points @ query), 9), 10)[:10].tolist()) for query in queries]


def _cells(search: Search, truth: list[set[int]] | None) -> list[str]:
    """The median time and the recall."""
    times, found = [], []
    for number in range(QUERIES):
        began = time.perf_counter()
        found.append(set(search(number)))
        times.append(time.perf_counter() - began)
    recall = truth and sum(len(one & wanted) for one, wanted in zip(found, truth, strict=True)) / sum(map(len, truth))
    return [f"{rounded(statistics.median(times) * 1e3)} ms", f"{recall:.3f}" if truth else ""]


class _Memories:
    """Each has two tags, a time, 40 words with Zipf's frequencies, and a vector near one of 200 topics."""

    def __init__(self, count: int) -> None:
        self.draw = np.random.default_rng(1)
        self._topics, self._projection = self.draw.normal(size=(200, 32)), self.draw.normal(size=(32, DIMENSIONS))
        self.words = ["".join(self.draw.choice(list("abcdefghijklmnopqrstuvwxyz"), size=self.draw.integers(4, 10))) for _ in range(30_000)]
        self.points, self.is_live = np.zeros((count, DIMENSIONS), "float32"), np.zeros(count, bool)

    def vectors(self, count: int) -> Any:
        points = (self._topics[self.draw.integers(200, size=count)] + self.draw.normal(size=(count, 32))) @ self._projection
        points += self.draw.normal(size=points.shape)
        return (points / np.linalg.norm(points, axis=1, keepdims=True)).astype("float32")

    def write(self, client: Resp, numbers: list[int]) -> None:
        for first in range(0, len(numbers), 2000):
            part = numbers[first : first + 2000]
            self.points[part], self.is_live[part] = self.vectors(len(part)), True
            texts = [" ".join(self.words[at] for at in row) for row in (self.draw.zipf(1.2, size=(len(part), 40)) % len(self.words)).tolist()]
            fields = [("user", f"u{at % 1000}", "kind", f"k{at % KINDS}", "at", at, "v", self.points[at].tobytes()) for at in part]
            _write(client, [("HSET", f"m:{at}", *rest, "text", text) for at, rest, text in zip(part, fields, texts, strict=True)])

    def delete(self, client: Resp, numbers: list[int]) -> None:
        self.is_live[numbers] = False
        _write(client, [("DEL", f"m:{at}") for at in numbers])

    def searches(self, client: Resp) -> Iterator[tuple[str, Search, Callable[[], list[set[int]] | None]]]:
        queries, numbers, newest = self.vectors(QUERIES), np.arange(len(self.points)), len(self.points) * 4 // 5
        for title, clause, is_allowed in (
            ("The nearest ten", "*", numbers >= 0),
            ("The same among a fifth, by tag", "@kind:{k3}", numbers % KINDS == 3),
            ("The same among the newest fifth", f"@at:[{newest} +inf]", numbers >= newest),
            ("The same among one user's thousandth", "@user:{u7}", numbers % 1000 == 7),
        ):

            def truth(is_allowed: Any = is_allowed) -> list[set[int]]:
                return _nearest(self.points, queries, is_allowed & self.is_live)

            yield title, _searcher(client, "i", clause + KNN, queries), truth
        copied = np.flatnonzero(self.is_live)[:: len(self.points) // (2 * QUERIES)][:QUERIES]
        within = _searcher(client, "i", "@v:[VECTOR_RANGE 0.05 $q]=>{$EPSILON: 0.01}", self.points[copied] + np.float32(0.2) * queries)
        yield "A near copy, by a range with `$EPSILON`", within, lambda: [{at} for at in copied.tolist()]
        yield "100 by time", _searcher(client, "i", "@at:[1000 1099]", None), lambda: None
        yield "The newest ten", _searcher(client, "i", "*", None, "SORTBY", "at", "DESC"), lambda: None
        yield "The best ten for a common word", _searcher(client, "i", self.words[2], None), lambda: None


def _peak(cluster: Cluster) -> int:
    found = re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{cluster.nodes[0].child.process.pid}/status").read_text())
    return int(found[1]) << 10 if found else 0


def _million(setup: Setup) -> list[Table]:
    count = 20_000 if setup.is_smoke else 1_000_000
    memories = _Memories(count)
    with sandbox(setup.data_dir) as box, ThreadPoolExecutor(1) as pool:
        cluster = Cluster(setup, box, "", LIMITS, size=1)
        node = cluster.nodes[0]
        client, writer, began = cluster.connect(node, 600), cluster.connect(node, 600), time.monotonic()
        _create(client, "i", "user TAG kind TAG at NUMERIC SORTABLE text TEXT", "HNSW")
        memories.write(client, list(range(count)))
        _await_graph(client, "i")
        facts = [["Writing and indexing all", f"{rounded(time.monotonic() - began)} s"]]
        changed = random.sample(range(count), count // 5)

        def change() -> None:
            for first in range(0, len(changed), 200):
                memories.write(writer, changed[first : first + 100])
                memories.delete(writer, changed[first + 100 : first + 200])
                time.sleep(0.05)

        changing = pool.submit(change)
        busy = [_cells(search, None)[0] for _, search, _ in memories.searches(client)]
        changing.result()
        _await_graph(client, "i")
        cpu = 0.0
        while cpu + 0.3 < (cpu := node.child.cpu_seconds()):
            time.sleep(3)
        rows = [[title, during, *_cells(search, truth())] for during, (title, search, truth) in zip(busy, memories.searches(client), strict=True)]
        facts.append(["Peak memory", f"{rounded(_peak(cluster) / 1e6)} MB"])
        node.child.stop()
        began = time.monotonic()
        cluster.restart(node)
        cluster.await_ready([node])
        facts.append(["From `kill -9` to the first read", f"{rounded(time.monotonic() - began)} s"])
        with closing(cluster.connect(node, 600)) as client:
            next(memories.searches(client))[1](0)
        facts.append(["The same to the first search", f"{rounded(time.monotonic() - began)} s"])
    return [[["Query", "During the changes", "After them", "Recall"], *rows], [["Figure", "Value"], *facts]]


def _sentences(count: int) -> list[str]:
    """From the docstrings of Python's standard library."""
    found: set[str] = set()
    for path in Path(sysconfig.get_path("stdlib")).rglob("*.py"):
        with suppress(SyntaxError, ValueError):
            tree = ast.parse("" if "site-packages" in path.parts else path.read_text())
            texts = (ast.get_docstring(node) or "" for node in ast.walk(tree) if isinstance(node, ast.Module | ast.ClassDef | ast.FunctionDef))
            found.update(part for text in texts for part in re.split(r"(?<=\.) ", " ".join(text.split())) if 30 < len(part) < 300)
    return random.Random(1).sample(sorted(found), min(count, len(found)))


def _embed(sentences: list[str]) -> Any:
    tokenizer = tokenizers.Tokenizer.from_file(hf_hub_download(MODEL, "tokenizer.json"))
    tokenizer.enable_padding()
    model = onnxruntime.InferenceSession(hf_hub_download(MODEL, "onnx/model.onnx"))
    order, points = sorted(range(len(sentences)), key=lambda at: len(sentences[at])), np.zeros((len(sentences), DIMENSIONS), "float32")
    for first in range(0, len(order), 64):
        encoded = tokenizer.encode_batch([sentences[at] for at in order[first : first + 64]])
        ids, mask = np.array([one.ids for one in encoded]), np.array([one.attention_mask for one in encoded])
        states = model.run(None, {"input_ids": ids, "attention_mask": mask, "token_type_ids": 0 * ids})[0]
        points[order[first : first + 64]] = (states * mask[:, :, None]).sum(axis=1)
    return points / np.linalg.norm(points, axis=1, keepdims=True)


@contextmanager
def _postgres(initdb: Path) -> Iterator[Any]:
    """It listens only on a socket in its own directory. PostgreSQL refuses to run as root."""
    user = "nobody" if os.geteuid() == 0 else None
    with tempfile.TemporaryDirectory() as home:
        if user:
            shutil.chown(home, user)

        def run(*words: str | Path) -> None:
            subprocess.run([*words, "-D", f"{home}/data"], user=user, cwd=home, check=True, stdout=subprocess.DEVNULL)

        run(initdb, "-U", "measure")
        run(initdb.with_name("pg_ctl"), "start", "-o", f"-h '' -k {home} -c shared_buffers=1GB -c maintenance_work_mem=1GB")
        try:
            with psycopg.connect(host=home, user="measure", dbname="postgres", autocommit=True) as connection:
                yield connection
        finally:
            run(initdb.with_name("pg_ctl"), "stop")


def _pgvector(initdb: Path, points: Any, queries: Any) -> Iterator[Callable[[str], Search]]:
    """Yields its search without an index, and then with one."""
    texts = [str(query.tolist()) for query in queries]
    with _postgres(initdb) as connection:
        connection.execute(f"CREATE EXTENSION vector; CREATE TABLE m (id int, kind int, v vector({DIMENSIONS}))")
        with connection.cursor().copy("COPY m FROM STDIN") as copy:
            for at, point in enumerate(points):
                copy.write_row((at, at % KINDS, str(point.tolist())))

        def searcher(where: str) -> Search:
            query = f"SELECT id FROM m {where} ORDER BY v <=> %s::vector LIMIT 10"
            return lambda number: [row[0] for row in connection.execute(query, [texts[number]], prepare=True)]

        yield searcher
        connection.execute("CREATE INDEX ON m USING hnsw (v vector_cosine_ops) WITH (m = 16, ef_construction = 200); ANALYZE m")
        connection.execute("SET hnsw.ef_search = 128")
        yield searcher


def _faiss(points: Any, queries: Any, has_graph: bool) -> list[Search]:
    faiss.omp_set_num_threads(1)
    index = faiss.IndexHNSWFlat(DIMENSIONS, 16, faiss.METRIC_INNER_PRODUCT) if has_graph else faiss.IndexFlatIP(DIMENSIONS)
    if has_graph:
        index.hnsw.efConstruction = 200
    index.add(points)

    def searcher(selector: Any) -> Search:
        options = faiss.SearchParametersHNSW(efSearch=128, sel=selector) if has_graph else faiss.SearchParameters(sel=selector)
        return lambda number: list(index.search(queries[number : number + 1], 10, params=options)[1][0].tolist())

    return [searcher(None), searcher(faiss.IDSelectorBatch(np.arange(3, len(points), KINDS)))]


def _real(setup: Setup, initdb: Path) -> list[Table]:
    queries, points = np.split(_embed(_sentences(QUERIES + (2000 if setup.is_smoke else 20_000))), [QUERIES])
    numbers = np.arange(len(points))
    truths = [_nearest(points, queries, numbers >= 0), _nearest(points, queries, numbers % KINDS == 3)]
    rows = [[f"{len(points):,} sentences", "The nearest ten", "Recall", "Among a fifth", "Recall"]]

    def add(title: str, searches: list[Search]) -> None:
        rows.append([title, *(cell for search, truth in zip(searches, truths, strict=True) for cell in _cells(search, truth))])

    with sandbox(setup.data_dir) as box:
        cluster = Cluster(setup, box, size=1)
        client = cluster.connect(cluster.nodes[0], 600)
        _write(client, [("HSET", f"m:{at}", "kind", f"k{at % KINDS}", "v", point.tobytes()) for at, point in enumerate(points)])
        for theirs, algorithm in zip(_pgvector(initdb, points, queries), ("FLAT", "HNSW"), strict=True):
            _create(client, algorithm, "kind TAG", algorithm)
            _await_graph(client, algorithm)
            add(f"Quorate, `{algorithm}`", [_searcher(client, algorithm, clause + KNN, queries) for clause in ("*", "@kind:{k3}")])
            kind = "HNSW" if algorithm == "HNSW" else "exact"
            add(f"pgvector, {kind}", [theirs(""), theirs("WHERE kind = 3")])
            add(f"faiss, {kind}", _faiss(points, queries, algorithm == "HNSW"))
    return [rows]


def main() -> None:
    case, quorate, data_dir, is_smoke, initdb = sys.argv[1:]
    setup = Setup(Path(quorate), {}, Path(data_dir), is_smoke == "True", 0)
    print(json.dumps({"tables": _million(setup) if case == "million" else _real(setup, Path(initdb))}))


if __name__ == "__main__":
    main()
