"""The code of scripts/measure. `sections` lists what is measured, and `cli` runs it."""
