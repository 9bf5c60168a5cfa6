"""Formats results as Markdown tables and as a chart."""

from __future__ import annotations

from html import escape

# Maps each workload to the median rate of each server.
Rates = dict[str, dict[str, int]]

ROW_HEIGHT = 20
BARS_X = 170
# The length of a bar for a ratio of 1.
UNIT = 150
BAR_MAX = 2 * UNIT


def fastest_peer(rates: dict[str, int]) -> str:
    return max((name for name in rates if name != "kvstore"), key=lambda name: rates[name])


def print_header(names: list[str]) -> None:
    print(f"\n| Workload | {' | '.join(names)} | Ratio to the fastest peer | CPU per key, µs |")
    print("|---" * (len(names) + 3) + "|", flush=True)


def print_row(workload: str, rates: dict[str, int], cpu_micros: list[float]) -> None:
    ratio = f"{rates['kvstore'] / rates[fastest_peer(rates)]:.2f}" if len(rates) > 1 else ""
    cells = [workload, *(f"{rate:,}" for rate in rates.values()), ratio]
    cells.append(", ".join(f"{micros:.1f}" for micros in cpu_micros))
    print(f"| {' | '.join(cells)} |", flush=True)


def chart(sections: dict[str, Rates]) -> str:
    """Draws kvstore's rate in each workload relative to the fastest peer."""
    parts, y = [], 4
    for title, workloads in sections.items():
        y += ROW_HEIGHT + 4
        parts.append(f'<text x="12" y="{y}" font-weight="600">{escape(title)}</text>')
        top = y + 6
        for workload, rates in workloads.items():
            if len(rates) == 1:
                continue
            y += ROW_HEIGHT
            peer = fastest_peer(rates)
            ratio = rates["kvstore"] / rates[peer]
            length = min(round(ratio * UNIT), BAR_MAX)
            color = "#2563eb" if ratio >= 1 else "#94a3b8"
            label = f"{ratio:.2f} = {rates['kvstore']:,} / {rates[peer]:,} ({peer})"
            parts += [
                f'<text x="12" y="{y}">{escape(workload)}</text>',
                f'<rect x="{BARS_X}" y="{y - 12}" width="{length}" height="15" fill="{color}"/>',
                f'<text x="{BARS_X + BAR_MAX + 10}" y="{y}">{escape(label)}</text>',
            ]
        parts.append(f'<path d="M{BARS_X + UNIT} {top}V{y + 6}" stroke="#0f172a"/>')
    # The background is opaque, so that the chart is also readable on a dark page.
    head = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 740 {y + 16}" fill="#0f172a"'
        ' font-family="system-ui, sans-serif" font-size="12">',
        "<title>The rate of kvstore divided by the rate of the fastest peer</title>",
        '<rect width="100%" height="100%" rx="6" fill="#f8fafc"/>',
    ]
    return "\n".join([*head, *parts, "</svg>\n"])
