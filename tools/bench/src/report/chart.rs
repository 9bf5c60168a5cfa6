//! Draws an SVG bar chart of throughput for the workloads that kvstore, Redis and etcd all ran.

use super::measurement::Measurement;

const PEERS: [&str; 3] = ["kvstore", "redis", "etcd"];
const CONNECTIONS: usize = 64;

const WIDTH: f64 = 720.0;
const BAR_HEIGHT: f64 = 16.0;
const WORKLOAD_HEIGHT: f64 = 84.0;
/// The x coordinate at which the bars start. Names are to their left and rates to their right.
const BARS_X: f64 = 80.0;
const BAR_MAX: f64 = 540.0;

/// Draws the chart. Its background is opaque so that it is also readable on a dark page.
pub(super) fn draw(all: &[Measurement]) -> String {
    let find = |load: &str, peer| {
        all.iter().find(|found| {
            found.connections == CONNECTIONS && found.load == load && found.peer == peer
        })
    };
    let loads: Vec<(&str, [f64; 3])> = all
        .iter()
        .filter(|found| found.peer == PEERS[0] && found.connections == CONNECTIONS)
        .filter_map(|found| match PEERS.map(|peer| find(&found.load, peer)) {
            [Some(ours), Some(redis), Some(etcd)] => {
                Some((found.load.as_str(), [ours.median, redis.median, etcd.median]))
            }
            _ => None,
        })
        .collect();
    let max_rate = loads
        .iter()
        .flat_map(|(_, rates)| rates)
        .fold(1.0, |max_rate: f64, rate| max_rate.max(*rate));
    let height = 16.0 + WORKLOAD_HEIGHT * loads.len() as f64;
    let mut svg = format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {WIDTH} {height}\" \
         font-family=\"system-ui, sans-serif\" font-size=\"12\">\n\
         <title>Requests per second over {CONNECTIONS} connections</title>\n\
         <rect width=\"100%\" height=\"100%\" rx=\"6\" fill=\"#f8fafc\"/>\n"
    );
    for (number, (load, rates)) in loads.iter().enumerate() {
        let top = 24.0 + WORKLOAD_HEIGHT * number as f64;
        svg += &format!(
            "<text x=\"12\" y=\"{top}\" font-weight=\"600\" fill=\"#0f172a\">{load}</text>\n"
        );
        for (index, (peer, rate)) in PEERS.iter().zip(rates).enumerate() {
            let y = top + 7.0 + (BAR_HEIGHT + 2.0) * index as f64;
            let (length, middle) = ((rate / max_rate * BAR_MAX).max(1.0), y + BAR_HEIGHT * 0.75);
            let color = if index == 0 { "#2563eb" } else { "#94a3b8" };
            svg += &format!(
                "<text x=\"12\" y=\"{middle}\" fill=\"#334155\">{peer}</text><rect x=\"{BARS_X}\" \
                 y=\"{y}\" width=\"{length:.0}\" height=\"{BAR_HEIGHT}\" rx=\"2\" \
                 fill=\"{color}\"/><text x=\"{:.0}\" y=\"{middle}\" fill=\"#334155\">{}</text>\n",
                BARS_X + length + 6.0,
                super::tables::thousands(*rate)
            );
        }
    }
    svg + "</svg>\n"
}
