"""Search and JSON commands that no library test covers. The expected values follow from Redis's documentation."""

import struct

import pytest
from conftest import connect

PLACES = {"paris": "2.35,48.86", "versailles": "2.13,48.80", "london": "-0.13,51.51", "rome": "12.50,41.90"}


def vector(number):
    return struct.pack("<2f", number, 0)


def rows(reply):
    return [dict(zip(row[::2], row[1::2], strict=True)) for row in reply]


@pytest.fixture
def call(cluster):
    call = connect(cluster.port)
    assert (
        call("FT.CREATE i SCHEMA t TEXT n NUMERIC at GEO v VECTOR FLAT 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2") == "OK"
    )
    for n, (name, place) in enumerate(PLACES.items(), 1):
        call(f"HSET {name} n {n} at {place} name {name} t", "cat " * n + "dog " * (5 - n), "v", vector(n))
    return call


def test_geo_scorers_reducers_and_functions(call):
    assert call("FT.SEARCH i", "@at:[2.35 48.86 30 km]", "NOCONTENT", "SORTBY", "n") == [2, "paris", "versailles"]
    for scorer in ("BM25", "TFIDF.DOCNORM", "DISMAX"):
        assert call(f"FT.SEARCH i dog NOCONTENT SCORER {scorer}") == [4, *PLACES]
    assert call("FT.SEARCH i cat NOCONTENT WITHSCORES SCORER TFIDF LIMIT 3 1") == [4, "paris", "0.25"]
    reducers = "TOLIST 1 @n AS l REDUCE FIRST_VALUE 4 @name BY @n DESC AS f REDUCE QUANTILE 2 @n 1 AS q REDUCE STDDEV 1 @n AS s"
    [row] = rows(call(f"FT.AGGREGATE i * LOAD 2 n name GROUPBY 0 REDUCE {reducers}")[1:])
    assert (sorted(row["l"]), row["f"], row["q"], float(row["s"])) == (
        list("1234"),
        "rome",
        "4",
        pytest.approx(1.2909944),
    )
    steps = "APPLY timefmt(951827696) AS a APPLY year(951827696) AS b APPLY dayofweek(951827696) AS c APPLY month(951827696) AS d"
    assert call(f"FT.AGGREGATE i * {steps} LIMIT 0 1")[1][1::2] == ["2000-02-29T12:34:56Z", "2000", "2", "949363200"]


def test_cursors_aliases_new_fields_and_hybrid_search(call, cluster):
    page, cursor = call("FT.AGGREGATE i * LOAD 1 n SORTBY 2 @n ASC WITHCURSOR COUNT 3")
    assert [call("FT.ALIASADD a i"), call("FT.ALTER i SCHEMA ADD name TAG")] == ["OK", "OK"]
    cluster.kill_leader()
    rest, end = connect(cluster.port)(f"FT.CURSOR READ i {cursor}")
    assert (page[1:] + rest[1:], end) == ([["n", n] for n in "1234"], 0)
    assert "not found" in call(f"FT.CURSOR READ i {cursor}")
    assert call("FT.SEARCH a @name:{rome} NOCONTENT") == [1, "rome"]
    assert [call("FT._LIST"), call("FT.ALIASDEL a")] == [["i"], "OK"]
    assert call("FT.SEARCH a *").startswith("error")
    [reply] = rows([call("FT.HYBRID i SEARCH dog VSIM @v $q KNN 2 K 1 PARAMS 2 q", vector(4))])
    found = rows(reply["results"])
    assert [row["__key"] for row in found] == ["rome", "paris", "versailles", "london"]
    assert float(found[0]["__score"]) == pytest.approx(1 / 61 + 1 / 64)


def test_a_cursor_is_private_even_between_users_without_restrictions(call, cluster):
    assert call("ACL SETUSER other on >secret ~* &* +@all") == "OK"
    other = connect(cluster.port, username="other", password="secret")
    _, cursor = call("FT.AGGREGATE i * LOAD 1 n SORTBY 1 @n WITHCURSOR COUNT 1")
    for verb in ("READ", "DEL"):
        assert "not found" in other(f"FT.CURSOR {verb} i {cursor}")
    assert call(f"FT.CURSOR READ i {cursor}") == [[4, ["n", "2"]], cursor]
    assert call(f"FT.CURSOR DEL i {cursor}") == "OK"


def test_json_edits(cluster):
    call = connect(cluster.port, db=1)
    for line, expected in [
        ('SET j $ {"a":[1,2,3],"s":"x","b":true,"o":{"n":5}}', "OK"),
        ("ARRINSERT j $.a -1 8 9", [5]),
        ("ARRINDEX j $.* 9", [3, None, None, None]),
        ("ARRINDEX j .a 9 0 3", -1),
        ("ARRPOP j $.a", ["3"]),
        ("ARRPOP j .a 0", "1"),
        ("ARRTRIM j $.a 1 99", [2]),
        ('STRAPPEND j $.s "y\\n"', [3]),
        ("STRLEN j $.*", [None, 3, None, None]),
        ("TOGGLE j $.b", [0]),
        ("TOGGLE j .b", "true"),
        ("OBJLEN j", 4),
        ("CLEAR j $.o.n", 1),
        ("GET j", '{"a":[8,9],"s":"xy\\n","b":true,"o":{"n":0}}'),
        ("CLEAR j $.*", 2),
        ("FORGET j $.s", 1),
        ("ARRINSERT j $.a 1 0", "error: index out of bounds"),
        ("GET j", '{"a":[],"b":true,"o":{}}'),
    ]:
        assert call(f"JSON.{line}") == expected, line
