"""A LangChain vector store that keeps its notes when a node dies. Usage: python langchain_notes.py [URL]

A line that ends with a question mark finds the nearest note. Any other line is stored as a note.
"""

import sys
import uuid

from common import URL, embed, retry
from langchain_core.embeddings import Embeddings
from langchain_redis import RedisVectorStore


class WordCounts(Embeddings):  # type: ignore[misc, unused-ignore]
    def embed_documents(self, texts: list[str]) -> list[list[float]]:
        return [embed(text) for text in texts]

    def embed_query(self, text: str) -> list[float]:
        return embed(text)


store = retry(RedisVectorStore, WordCounts(), index_name="notes", redis_url=URL)
for line in map(str.strip, sys.stdin):
    if line.endswith("?"):
        found = retry(store.similarity_search, line, k=1)
        print(f"Found: {found[0].page_content}" if found else "There are no notes.", flush=True)
    else:
        # The key is chosen before the first attempt, so a retry overwrites the same note.
        retry(store.add_texts, [line], keys=[uuid.uuid4().hex])
        print("Stored.", flush=True)
