// @ts-check
// Charts the request rates, latencies and rejections of both protocols.

import { html, useEffect, useRef, useState } from "../preact.js";
import uPlot from "../uplot.js";
import { Panel, compact, estimatedLatency } from "./parts.js";

/** @import { Measure, Point } from "./metrics.js" */
/** @typedef {{measure: Measure, label: string, color: string}} Line `color` is the name of a CSS variable. */
/** @typedef {{id: string, title: string, format: (value: number) => string, axisMin: number, lines: Line[]}} Definition */

const HEIGHT = 150;
const SHOWN_SECONDS_MIN = 60;

/** @type {Definition[]} */
const CHARTS = [
  { id: "rates", title: "Requests per second", format: compact, axisMin: 1,
    lines: [{ measure: "http", label: "HTTP", color: "--accent" }, { measure: "redis", label: "Redis", color: "--number" }] },
  { id: "latency", title: "Latency, 99th percentile", format: estimatedLatency, axisMin: 0.001,
    lines: [{ measure: "httpLatency", label: "HTTP", color: "--accent" }, { measure: "redisLatency", label: "Redis", color: "--number" }] },
  { id: "rejections", title: "Failures per second", format: compact, axisMin: 1,
    lines: [{ measure: "rejected", label: "Rejected (HTTP and Redis)", color: "--danger" }, { measure: "redisErrors", label: "Redis errors", color: "--number" }] },
];

/**
 * uPlot calls the result for each redraw, so the charts follow the color scheme.
 * @param {string} name
 * @returns {() => string}
 */
const cssColor = (name) => () => getComputedStyle(document.body).getPropertyValue(name);

/**
 * @param {Definition} definition
 * @returns {object}
 */
function plotOptions({ lines, format, axisMin }) {
  const axis = { stroke: cssColor("--quiet"), font: "11px system-ui, sans-serif", ticks: { show: false }, grid: { stroke: cssColor("--soft"), width: 1 } };
  /** @type {Record<string, {range: (plot: uPlot, min: number, max: number) => number[]}>} */
  const scales = {
    x: { range: ({ data: [times] }) => [times[0] ?? 0, Math.max(times.at(-1) ?? 0, (times[0] ?? 0) + SHOWN_SECONDS_MIN)] },
    y: { range: (_plot, _min, max) => [0, Math.max(max * 1.1, axisMin)] },
  };
  return {
    scales,
    legend: { show: false },
    cursor: { y: false, drag: { x: false }, sync: { key: "overview" } },
    series: [{}, ...lines.map(({ color }) => ({ stroke: cssColor(color), width: 1.5, points: { show: true, size: 3, fill: cssColor(color) } }))],
    axes: [
      { ...axis, size: 24, space: 70, values: "{HH}:{mm}:{ss}", grid: { show: false } },
      { ...axis, size: 56, space: 24, values: (/** @type {uPlot} */ _plot, /** @type {number[]} */ ticks) => ticks.map(format) },
    ],
  };
}

/**
 * The legend shows the values under the pointer, or else the latest values.
 * @param {{definition: Definition, points: Point[]}} properties
 * @returns {unknown}
 */
function Chart({ definition, points }) {
  const { id, title, format, lines } = definition;
  const frame = useRef(/** @type {HTMLElement | null} */ (null));
  const plot = useRef(/** @type {uPlot | null} */ (null));
  const [hovered, hover] = useState(-1);
  const data = [points.map(({ time }) => time), ...lines.map(({ measure }) => points.map((point) => point[measure] ?? null))];
  useEffect(() => {
    const element = frame.current;
    if (!element) return undefined;
    const size = () => ({ width: element.clientWidth, height: HEIGHT });
    const hooks = { setCursor: [(/** @type {uPlot} */ { cursor }) => hover(cursor.idx ?? -1)] };
    plot.current = new uPlot({ ...plotOptions(definition), ...size(), hooks }, data, element);
    const observer = new ResizeObserver(() => plot.current?.setSize(size()));
    observer.observe(element);
    return () => {
      observer.disconnect();
      plot.current?.destroy();
    };
  }, []);
  useEffect(() => plot.current?.setData(data), [points]);
  const legend = lines.map(({ measure, label, color }) => {
    const value = points.at(hovered)?.[measure] ?? null;
    return html`<li style=${{ "--color": `var(${color})` }}>${label} <strong>${value === null ? "–" : format(value)}</strong></li>`;
  });
  return html`<${Panel} id=${id} title=${title}><ul class="legend">${legend}</ul><div class="plot" ref=${frame} aria-hidden="true"></div><//>`;
}

/**
 * @param {{points?: Point[], error?: Error}} properties
 * @returns {unknown}
 */
export function Charts({ points = [], error }) {
  const reasons = [...new Set(points.flatMap((point) => point.reasons ?? []))];
  return html`
    <div class="panels charts">${CHARTS.map((definition) => html`<${Chart} definition=${definition} points=${points} />`)}</div>
    ${error && html`<p class="bad" role="alert">The charts are not being updated. ${error.message}</p>`}
    ${reasons.length > 0 && html`<p class="bad">Reasons for the rejections: <code>${reasons.join(", ")}</code></p>`}
    ${points.some((point) => point.isOtherProcess) && html`<p class="quiet">
      The charts have gaps because the server restarted or another node responded. If you use a load balancer, open one node directly.</p>`}`;
}
