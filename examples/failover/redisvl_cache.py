"""A RedisVL semantic cache that keeps its answers when a node dies. Usage: python redisvl_cache.py [URL]"""

import sys

from common import URL, embed, retry
from redisvl.extensions.cache.llm import SemanticCache
from redisvl.utils.vectorize import CustomVectorizer


def respond(prompt: str) -> str:
    """Call your language model here."""
    return f"an answer to '{prompt}'"


cache = retry(SemanticCache, "answers", redis_url=URL, vectorizer=CustomVectorizer(embed), distance_threshold=0.2)
for prompt in map(str.strip, sys.stdin):
    if hits := retry(cache.check, prompt):
        print(f"Cached: {hits[0]['response']}", flush=True)
    else:
        answer = respond(prompt)
        # The key is a hash of the prompt, so a retry overwrites the same entry.
        retry(cache.store, prompt, answer)
        print(f"New: {answer}", flush=True)
