"""Search at size and on real embeddings. The work is in `search_vectors`, which needs another Python."""

import json
from pathlib import Path

from .figures import markdown
from .model import ROOT, Case, Report, Runs, Setup
from .tools import output_of


def run(setup: Setup, flags: str) -> Report:
    words: list[str | Path] = [setup.tools["vectors"], "-B", "-m", "measuring.search_vectors", flags, setup.quorate, setup.data_dir, str(setup.is_smoke)]
    report: Report = json.loads(output_of(*words, setup.tools.get("initdb", ""), cwd=ROOT / "scripts"))
    return report


def table(cases: list[Case], runs: Runs) -> str:
    (report,) = runs[cases[0].name]
    if "tables" not in report:
        return "**The run failed.**\n"
    return "\n".join(markdown(rows[0], rows[1:]) for rows in report["tables"])
