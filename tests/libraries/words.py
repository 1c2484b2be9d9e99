"""An embedding that needs no model: it counts a few words."""

WORDS = ("pizza", "cat", "rain")
DIMENSIONS = len(WORDS) + 1


def embed(text, **_):
    return [float(text.count(word)) for word in WORDS] + [0.1]
