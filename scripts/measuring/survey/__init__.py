"""The CPU time of every kind of command and of every interface beside that of Redis, at two sizes.

`method` times an *item*, which is one operation or a few that keep the size steady. `commands`, `situations` and `engines` list the items
in *families*. `section` runs each family on servers of its own, and renders the results.
"""
