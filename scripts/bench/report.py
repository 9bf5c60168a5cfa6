"""Formats results as Markdown tables and as charts."""

from __future__ import annotations

from html import escape
from math import ceil

# Maps each workload to the median rate of each server.
Rates = dict[str, dict[str, int]]

ROW_HEIGHT = 20
BARS_X = 170
# The length of a bar for a ratio of 1.
UNIT = 150
BAR_MAX = 2 * UNIT
RATE_TICK = 50_000
LINE_STYLES = ['stroke="#2563eb"', 'stroke="#64748b" stroke-dasharray="5 3"', 'stroke="#d97706"']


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
    return svg("The rate of kvstore divided by the rate of the fastest peer", y + 16, parts)


def load_chart(curves: dict[str, list[int]], step_items: int) -> str:
    """Draws each server's rate in each step of a load."""
    title = "Items per second during a bulk load"
    steps = len(curves["kvstore"])
    top = ceil(max(map(max, curves.values())) / RATE_TICK) * RATE_TICK

    def x(step: int) -> int:
        return 70 + 640 * step // steps

    def y(rate: int) -> int:
        return 270 - 220 * rate // top

    parts = [
        f'<text x="12" y="26" font-weight="600">{title}</text>',
        '<text x="390" y="308" text-anchor="middle">Millions of items written</text>',
    ]
    for rate in range(0, top + 1, RATE_TICK):
        parts.append(f'<path d="M{x(0)} {y(rate)}H{x(steps)}" stroke="#cbd5e1"/>')
        parts.append(f'<text x="62" y="{y(rate) + 4}" text-anchor="end">{rate:,}</text>')
    for step in range(0, steps + 1, ceil(steps / 10)):
        millions = step * step_items / 1e6
        parts.append(f'<text x="{x(step)}" y="288" text-anchor="middle">{millions:g}</text>')
    for index, (name, rates) in enumerate(curves.items()):
        points = " ".join(f"{x(step)},{y(rate)}" for step, rate in enumerate(rates, 1))
        style = f'fill="none" stroke-width="2" {LINE_STYLES[index]}'
        parts += [
            f'<polyline points="{points}" {style}/>',
            f'<path d="M{420 + 100 * index} 22h24" {style}/>',
            f'<text x="{450 + 100 * index}" y="26">{escape(name)}</text>',
        ]
    return svg(title, 320, parts)


def svg(title: str, height: int, parts: list[str]) -> str:
    # The background is opaque, so that the chart is also readable on a dark page.
    head = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 740 {height}" fill="#0f172a"'
        ' font-family="system-ui, sans-serif" font-size="12">',
        f"<title>{title}</title>",
        '<rect width="100%" height="100%" rx="6" fill="#f8fafc"/>',
    ]
    return "\n".join([*head, *parts, "</svg>\n"])
