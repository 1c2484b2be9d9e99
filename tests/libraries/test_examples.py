"""The programs of examples/failover, which lose their node after their first line of input."""

import sys
from pathlib import Path

import pytest
from conftest import connect

EXAMPLES = Path(__file__).parents[2] / "examples/failover"
DIALOGUES = {
    "langgraph_chat": [
        ("hello", "You have said: hello"),
        ("still there?", "You have said: hello, still there?"),
        ("bye", "You have said: hello, still there?, bye"),
    ],
    "langchain_notes": [
        ("the cat sleeps on the sofa", "Stored."),
        ("pizza comes from Naples", "Stored."),
        ("where is the cat?", "Found: the cat sleeps on the sofa"),
        ("where is pizza from?", "Found: pizza comes from Naples"),
    ],
    "redisvl_cache": [
        ("where is pizza from?", "New: an answer to 'where is pizza from?'"),
        ("so where is pizza from?", "Cached: an answer to 'where is pizza from?'"),
        ("will it rain?", "New: an answer to 'will it rain?'"),
        ("will it rain today?", "Cached: an answer to 'will it rain?'"),
    ],
}


@pytest.mark.parametrize("name", DIALOGUES)
def test_a_program_goes_on_when_the_leader_is_killed(cluster, name):
    url = f"redis+sentinel://{','.join(node.endpoint for node in cluster.nodes)}/default"
    program = cluster.box.spawn(name, [sys.executable, EXAMPLES / f"{name}.py", url])
    (line, answer), *later = DIALOGUES[name]
    program.tell(line)
    assert program.lines.get(timeout=120) == f"{answer}\n", program.log.read_text()

    _, port = connect(cluster.port)("SENTINEL GET-MASTER-ADDR-BY-NAME default")
    next(node for node in cluster.nodes if node.port == int(port)).child.stop()
    for line, _ in later:
        program.tell(line)
    program.process.stdin.close()
    assert program.output(120).splitlines() == [answer for _, answer in later], program.log.read_text()
    assert program.process.returncode == 0
