//! Draws the manual's charts as SVG. Their background is opaque, so that they suit dark pages too.

use crate::report::figure;

const COLORS: [&str; 2] = ["#2563eb", "#d97706"];

/// Draws each workload's ratios with fast and with slow syncs. The scale is logarithmic, so that
/// half and twice the peer's rate are equally far from the line of equal speed.
pub(crate) fn traffic(peer: &str, rows: &[(&str, [f64; 2])]) -> String {
    const TOP: f64 = 80.0;
    const ROW_HEIGHT: f64 = 29.0;
    let x_of = |ratio: f64| 490.0 + 56.0 * ratio.log2().clamp(-3.8, 3.8);
    let bottom = TOP + ROW_HEIGHT * rows.len() as f64;
    let mut body = legend(["Fast syncs (local disk)", "Slow syncs (2 ms added)"]);
    for ratio in [0.125, 0.25, 0.5, 1.0, 2.0, 4.0, 8.0] {
        let color = if ratio == 1.0 { "#0f172a" } else { "#e2e8f0" };
        body += &rectangle((x_of(ratio), TOP - 4.0), (1.0, bottom - TOP + 4.0), color);
        body += &text((x_of(ratio), TOP - 10.0), "middle", &format!("{ratio}×"));
    }
    for (number, (name, ratios)) in rows.iter().enumerate() {
        let mut y = TOP + ROW_HEIGHT * number as f64;
        body += &text((12.0, y + 16.0), "start", name);
        for (ratio, color) in ratios.iter().zip(COLORS) {
            let left = x_of(ratio.min(1.0));
            let right = x_of(ratio.max(1.0));
            body += &rectangle((left, y), ((right - left).max(1.0), 11.0), color);
            let (x, anchor) =
                if *ratio < 1.0 { (left - 4.0, "end") } else { (right + 4.0, "start") };
            body += &text((x, y + 10.0), anchor, &figure(*ratio));
            y += 12.0;
        }
    }
    let title = format!("Application traffic: kvstore's rate divided by {peer}'s");
    document(&title, bottom + 10.0, &body)
}

/// Draws each server's rate in the equal steps of a load of `items`.
pub(crate) fn bulk_load(curves: &[(&str, Vec<f64>)], items: u64) -> String {
    let highest = curves.iter().flat_map(|(_, rates)| rates).copied().fold(1.0, f64::max);
    let top_rate = (highest / 50_000.0).ceil() * 50_000.0;
    let x_of = |share: f64| 76.0 + 620.0 * share;
    let y_of = |share: f64| 290.0 - 220.0 * share;
    let mut body = legend(curves.iter().map(|(name, _)| *name));
    body += &rectangle((x_of(0.0), y_of(0.0)), (620.0, 1.0), "#0f172a");
    for share in [0.2, 0.4, 0.6, 0.8, 1.0] {
        body += &rectangle((x_of(0.0), y_of(share)), (620.0, 1.0), "#e2e8f0");
        body += &text((68.0, y_of(share) + 4.0), "end", &figure(top_rate * share));
        body += &text((x_of(share), 308.0), "middle", &figure(items as f64 * share));
    }
    for ((_, rates), color) in curves.iter().zip(COLORS) {
        body += &format!(r#"<polyline fill="none" stroke="{color}" stroke-width="2" points=""#);
        for (step, rate) in rates.iter().enumerate() {
            let x = x_of((step + 1) as f64 / rates.len() as f64);
            body += &format!("{x:.0},{:.0} ", y_of(rate / top_rate));
        }
        body += "\"/>\n";
    }
    document("Items per second, by the number of items loaded", 322.0, &body)
}

fn document(title: &str, height: f64, body: &str) -> String {
    format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 740 {height}\" fill=\"#0f172a\" \
         font-family=\"system-ui, sans-serif\" font-size=\"12\">\n<title>{title}</title>\n\
         <rect width=\"100%\" height=\"100%\" rx=\"6\" fill=\"#f8fafc\"/>\n\
         <text x=\"12\" y=\"24\" font-weight=\"600\">{title}</text>\n{body}</svg>\n"
    )
}

fn legend<'a>(names: impl IntoIterator<Item = &'a str>) -> String {
    let entry = |((name, color), x): ((&str, &str), f64)| {
        rectangle((x, 36.0), (11.0, 11.0), color) + &text((x + 16.0, 46.0), "start", name)
    };
    names.into_iter().zip(COLORS).zip([12.0, 190.0]).map(entry).collect()
}

fn rectangle((x, y): (f64, f64), (width, height): (f64, f64), color: &str) -> String {
    format!(
        "<rect x=\"{x:.0}\" y=\"{y:.0}\" width=\"{width:.0}\" height=\"{height}\" \
         fill=\"{color}\"/>\n"
    )
}

fn text((x, y): (f64, f64), anchor: &str, content: &str) -> String {
    format!("<text x=\"{x:.0}\" y=\"{y:.0}\" text-anchor=\"{anchor}\">{content}</text>\n")
}
