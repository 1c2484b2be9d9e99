"""Draws the results of the section `peers` as SVG."""

from html import escape

from .figures import Figure, median, rounded
from .runner import Result
from .sections import PEERS
from .tables import PEER_RATE, PEER_SINGLE, title

# The chart has a background of its own, because an embedded image cannot tell whether the page around it is light or dark.
BACKGROUND, BORDER, INK, FAINT = "#ffffff", "#d0d7de", "#1f2328", "#59636e"
OURS, THEIRS = "#0969da", "#8c959f"
WIDTH, MARGIN, TOP, ROW, BAR = 880, 20, 96, 30, 18
# Each panel has its title, its hint, its figure, its left edge and the length of its longest bar.
PANELS = [
    ("Writes per second", "1,024 in flight; more is better", PEER_RATE, 290, 250),
    ("Median latency", "One write in flight; less is better", PEER_SINGLE, 630, 165),
]
# Redis neither replicates nor syncs, so its bar is only an outline.
REFERENCE = "redis"


def _text(x: float, y: float, text: str, color: str = INK, size: int = 14, is_bold: bool = False) -> str:
    weight = ' font-weight="bold"' if is_bold else ""
    return f'<text x="{x:.0f}" y="{y:.0f}" fill="{color}" font-size="{size}"{weight}>{escape(text)}</text>'


def _bar(x: int, y: int, length: float, value: float, figure: Figure, color: str | None) -> list[str]:
    paint = f'fill="{color}"' if color else f'fill="none" stroke="{THEIRS}"'
    label = _text(x + length + 6, y + 14, f"{rounded(value)} {figure.unit}".strip(), size=13)
    return [f'<rect x="{x}" y="{y}" width="{max(1, length):.1f}" height="{BAR}" {paint}/>', label]


def draw(result: Result) -> str:
    runs = result["runs"]
    cases = [case for case in PEERS.cases if median(runs.get(case.name, []), PEER_RATE.metric)]
    cases.sort(key=lambda case: (case.name == REFERENCE, -(median(runs[case.name], PEER_RATE.metric) or 0)))
    heading = "Smoke test: these figures mean nothing" if result["is_smoke"] else "Durable 256-byte writes without encryption, on 5 nodes unless noted"
    height = TOP + ROW * len(cases) + 36
    size = f'width="{WIDTH}" height="{height}" viewBox="0 0 {WIDTH} {height}"'
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" {size} role="img" font-family="Helvetica, Arial, sans-serif">',
        f"<title>{heading}</title>",
        f'<rect x="0.5" y="0.5" width="{WIDTH - 1}" height="{height - 1}" rx="6" fill="{BACKGROUND}" stroke="{BORDER}"/>',
        _text(MARGIN, 32, heading, size=17, is_bold=True),
    ]
    for row, case in enumerate(cases):
        parts.append(_text(MARGIN, TOP + ROW * row + 14, title(case, runs[case.name]), size=13, is_bold=not case.base))
    for name, hint, figure, x, longest in PANELS:
        parts += [_text(x, 64, name, is_bold=True), _text(x, 82, hint, FAINT, 12)]
        medians = [median(runs[case.name], figure.metric) or 0 for case in cases]
        for row, (case, value) in enumerate(zip(cases, medians, strict=True)):
            color = None if case.name == REFERENCE else THEIRS if case.base else OURS
            parts += _bar(x, TOP + ROW * row, longest * value / max(medians), value, figure, color)
    host = result["host"]
    machine = f"All nodes and the load share {host['cores']} cores and one disk."
    release = result.get("version") or f"at {result['build'].partition(',')[0]}"
    parts.append(_text(MARGIN, height - 16, f"{machine} Runs per system: {result['rounds']}. Quorate {release}.", FAINT, 12))
    return "\n".join([*parts, "</svg>\n"])
