//! Draws latency and resource use over time as an SVG image.

use super::timeline::{Timeline, latency};
use super::usage::RESOURCES;

const LEFT: f64 = 56.0;
const PLOT_WIDTH: f64 = 680.0;
const PLOT_HEIGHT: f64 = 110.0;
const PANEL_HEIGHT: f64 = 160.0;
const POINTS: u32 = 240;
const COLORS: [&str; 3] = ["#d97706", "#0d9488", "#2563eb"];
const NODES: [&str; 3] = ["node 0 (replaced)", "node 1 (killed)", "node 2 (never stopped)"];

/// A label and pairs of a time and a height from 0 to 1.
type Series = (&'static str, Vec<(f64, f64)>);

pub(super) fn draw(timeline: &Timeline) -> String {
    let parts = || (0..POINTS).map(|index| timeline.part(index, POINTS));
    let quantiles = [("maximum", 1.0), ("p99", 0.99), ("median", 0.5)].map(|(label, quantile)| {
        let points = parts().map(|part| {
            let within = timeline.requests.iter().filter(|request| part.contains(&request.time));
            (part.start.midpoint(part.end), latency(within, quantile).max(1.0).log10() / 4.0)
        });
        (label, points.collect())
    });
    let mut panels = vec![panel(timeline, "Latency (ms)", |tick| 10_f64.powf(tick), &quantiles)];
    for (title, read) in RESOURCES {
        let peak = timeline.usage.iter().flatten().map(read).fold(4.0, f64::max);
        let unit = 10_f64.powf((peak / 4.0).log10().floor());
        let step = (peak / 4.0 / unit).ceil() * unit;
        let nodes = timeline.usage.iter().map(|samples| {
            let peaks = parts().filter_map(|part| {
                let within = samples.iter().filter(|sample| part.contains(&sample.time));
                Some((
                    part.start.midpoint(part.end),
                    within.map(read).reduce(f64::max)? / step / 4.0,
                ))
            });
            peaks.collect()
        });
        let series: Vec<_> = NODES.into_iter().zip(nodes).collect();
        panels.push(panel(timeline, title, |tick| tick * step, &series));
    }

    let height = PANEL_HEIGHT * panels.len() as f64 + 28.0;
    let mut svg = format!(
        "<svg xmlns='http://www.w3.org/2000/svg' viewBox='0 0 760 {height}' font-size='12' \
         font-family='system-ui, sans-serif' fill='#334155'>\n\
         <title>Latency and resource use during the soak test</title>\n\
         <rect width='100%' height='100%' rx='6' fill='#f8fafc'/>\n\
         <text x='{LEFT}' y='{}'>Minutes since the start. Gray bands mark faults.</text>\n",
        height - 10.0
    );
    for (index, panel) in panels.iter().enumerate() {
        let top = 32.0 + PANEL_HEIGHT * index as f64;
        svg += &format!("<g transform='translate({LEFT} {top})'>\n{panel}</g>\n");
    }
    svg + "</svg>\n"
}

/// Draws one plot. `tick_value` returns the labels of the grid lines 0 to 4.
fn panel(
    timeline: &Timeline,
    title: &str,
    tick_value: impl Fn(f64) -> f64,
    series: &[Series],
) -> String {
    let seconds = timeline.span.end - timeline.span.start;
    let x = |time: f64| (time - timeline.span.start) / seconds * PLOT_WIDTH;
    let y = |height: f64| (1.0 - height) * PLOT_HEIGHT;
    let mut svg = format!("<text y='-10' font-weight='600' fill='#0f172a'>{title}</text>\n");
    for fault in &timeline.faults {
        let (left, width) = (x(fault.start), x(fault.end) - x(fault.start));
        svg += &format!(
            "<rect x='{left:.1}' width='{width:.1}' height='{PLOT_HEIGHT}' fill='#cbd5e1'/>"
        );
    }
    for tick in (0..=4).map(f64::from) {
        let (across, down) = (PLOT_WIDTH * tick / 4.0, y(tick / 4.0));
        let (value, minute) = (tick_value(tick), seconds / 60.0 * tick / 4.0);
        svg += &format!(
            "<path d='M0 {down}h{PLOT_WIDTH}' stroke='#e2e8f0'/>\
             <text x='-6' y='{down}' dy='4' text-anchor='end'>{value}</text>\
             <text x='{across}' y='{PLOT_HEIGHT}' dy='16' text-anchor='middle'>{minute}</text>\n"
        );
    }
    let mut legend = String::new();
    for ((label, points), color) in series.iter().zip(COLORS) {
        let points: Vec<_> = points
            .iter()
            .map(|&(time, height)| format!("{:.1},{:.1}", x(time), y(height)))
            .collect();
        svg += &format!("<polyline points='{}' fill='none' stroke='{color}'/>\n", points.join(" "));
        legend += &format!("<tspan dx='14' fill='{color}'>{label}</tspan>");
    }
    svg + &format!("<text x='{PLOT_WIDTH}' y='-10' text-anchor='end'>{legend}</text>\n")
}
