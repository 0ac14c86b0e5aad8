// Charts of the loss and the other metrics of trainings.

/** @import { Curve, Job, Metrics } from "./types.js" */
/** @import uPlot from "./vendor/uPlot.esm.js" */
import { api, jobPath } from "./api.js";
import { COLOURS, PlotBox } from "./curves.js";
import { element, h, render } from "./dom.js";
import { card, choice, chosen, facts, isActive, problem } from "./parts.js";
import { address, follow, setParams } from "./store.js";

/** The metrics of a running job are read again after so many milliseconds. */
export const REFRESH = 5000;

const SCALES = { linear: { title: "Linear" }, log: { title: "Log" } };

/** @type {Record<Curve["axis"], string>} */
const AXES = { step: "step", epoch: "epoch", order: "value no." };

/** @param {number | null} value With about four digits. `null` is a value that is not finite. */
export function shortValue(value) {
  if (value === null) return "NaN";
  const size = Math.abs(value);
  if (size > 0 && (size < 0.0001 || size >= 1e6)) return value.toExponential(2);
  return size >= 1000 ? value.toFixed(0) : String(Number(value.toPrecision(4)));
}

/** @param {number} position */
export const shortPosition = (position) => String(Number(position.toFixed(2)));

/** @param {number | null} value */
export const valueCell = (value) =>
  h("span", { class: value === null && "nan" }, shortValue(value));

/**
 * @param {string} job
 * @param {AbortSignal} signal
 * @returns {Promise<Metrics>}
 */
export const loadMetrics = (job, signal) => api(jobPath(job, "metrics"), { signal });

/** The board does not need the library, so it is loaded only with a chart. */
export const loadPlot = async () => (await import("./vendor/uPlot.esm.js")).default;

/** The scale and the smoothing that the user has chosen. */
function settings() {
  const { params } = address();
  const smoothing = Math.min(0.99, Math.max(0, Number(params.get("smooth")) || 0));
  return { scale: chosen(params, "scale", SCALES), smoothing };
}

export function chartControls() {
  const { scale, smoothing } = settings();
  const slider = h("input", {
    type: "range",
    min: 0,
    max: 0.99,
    step: 0.01,
    value: smoothing,
    oninput: (/** @type {Event} */ { target }) =>
      setParams({ smooth: /** @type {HTMLInputElement} */ (target).value }),
  });
  const label = h("label.toolbar.muted", {}, "Smoothing", slider);
  return h("div.toolbar.push", {}, label, choice("scale", SCALES, scale));
}

/**
 * An exponential moving average that does not lean towards zero at its start.
 * @param {(number | null)[]} values
 * @param {number} weight
 */
function smoothed(values, weight) {
  let [sum, total] = [0, 0];
  return values.map((value) => {
    if (value === null) return null;
    [sum, total] = [weight * sum + value, weight * total + 1];
    return sum / total;
  });
}

/**
 * Returns the function that draws the metrics of one job.
 * @param {AbortSignal} signal
 * @param {() => Job} latest
 */
export function metricsCard(signal, latest) {
  const loaded = follow(
    signal,
    ({ now }) => [latest().state, isActive(latest()) && Math.floor(now / REFRESH)],
    async (_, signal) => {
      if (!latest().started && latest().attempt <= 1) return undefined;
      const metrics = await loadMetrics(latest().id, signal);
      return metrics.curves.length > 0 ? { ...metrics, Plot: await loadPlot() } : undefined;
    },
  );
  /** @type {Map<string, MetricChart>} */
  const charts = new Map();

  return () => {
    if (!loaded.value) return undefined;
    const { curves, missing, Plot } = loaded.value;
    const figures = curves
      .filter((curve) => curve.points.length > 1)
      .map((curve) => {
        const chart = charts.get(curve.name) ?? new MetricChart(160, signal);
        charts.set(curve.name, chart);
        const again = curve.beginnings > 1 ? `, where it begins ${curve.beginnings} times` : "";
        const label = `from ${curve.source}${again}`;
        return chart.draw(curve.name, [{ label, curve, colour: 0 }], Plot);
      });
    /** @type {[string, import("./dom.js").Child][]} */
    const single = curves
      .filter((curve) => curve.points.length <= 1)
      .map(({ name, last }) => [name, valueCell(last)]);
    return card(
      "Metrics",
      figures.length > 0 && chartControls(),
      problem(loaded.error),
      missing && h("p.notice", {}, `some values are missing: ${missing}`),
      h("div.padded.stack", {}, h("div.metrics", {}, figures), single.length > 0 && facts(single)),
    );
  };
}

/** @typedef {{ label: string, curve: Curve, colour: number }} Line */

/** A chart of one metric. Its legend has each line's value under the pointer, or its last one. */
export class MetricChart {
  #box;
  #legend = element("div", "metric-legend");
  /** @type {Line[]} */
  #lines = [];
  #style = "";

  /**
   * @param {number} height
   * @param {AbortSignal} signal
   */
  constructor(height, signal) {
    this.#box = new PlotBox("metric-plot", height, signal);
  }

  /**
   * @param {string} title
   * @param {Line[]} lines Their curves have the same axis.
   * @param {typeof uPlot} Plot
   */
  draw(title, lines, Plot) {
    const { scale, smoothing } = settings();
    const ink = getComputedStyle(document.body).color;
    const style = JSON.stringify([scale, smoothing, ink, lines.map((line) => line.colour)]);
    const hasNewValues = lines.some((line, at) => line.curve !== this.#lines[at]?.curve);
    if (hasNewValues || style !== this.#style) {
      this.#lines = lines;
      const tables = lines.map(({ curve: { points } }) => {
        const values = points.map(([, it]) => (scale === "log" && !(Number(it) > 0) ? null : it));
        return [points.map(([position]) => position), values, smoothed(values, smoothing)];
      });
      const data = Plot.join(/** @type {uPlot.AlignedData[]} */ (tables));
      if (style === this.#style) this.#box.plot?.setData(data);
      else this.#box.replace(Plot, this.#options(scale === "log", ink), data);
      this.#style = style;
      this.#showValues(undefined);
    }
    const caption = h("figcaption", {}, h("h3", {}, title));
    return h("figure", { key: title }, caption, this.#box.element, this.#legend);
  }

  /** @param {number | undefined} pointed The position under the pointer. */
  #showValues(pointed) {
    const rows = this.#lines.map(({ label, curve: { points, axis }, colour }) => {
      const [position, value] = points.findLast(([at]) => at <= (pointed ?? at)) ?? points[0];
      return h(
        "div",
        {},
        h("span.user", { vars: { user: COLOURS[colour % COLOURS.length] }, title: label }, label),
        h("span.muted", {}, `${AXES[axis]} ${shortPosition(position)}`),
        h("b", {}, valueCell(value)),
      );
    });
    render(this.#legend, rows);
  }

  /**
   * @param {boolean} isLogarithmic
   * @param {string} ink
   * @returns {uPlot.Options}
   */
  #options(isLogarithmic, ink) {
    const faint = (/** @type {number} */ alpha) => ink.replace(")", `, ${alpha})`);
    const font = `11px ${getComputedStyle(document.body).fontFamily}`;
    const axis = { stroke: faint(0.65), font, ticks: { show: false }, gap: 4 };
    // Each line is drawn faintly as it is, and then smoothed.
    const series = this.#lines.flatMap(({ colour, curve }) => {
      const stroke = COLOURS[colour % COLOURS.length];
      const points = { show: curve.points.length === 1 };
      return [
        { stroke: `${stroke}40`, width: 1, points: { show: false } },
        { stroke, width: 1.75, points },
      ];
    });
    const label = (/** @type {number | null} */ value) => {
      if (value === null) return "";
      const isPlain = value === 0 || (Math.abs(value) >= 0.001 && Math.abs(value) < 1e5);
      return isPlain ? String(Number(value.toPrecision(4))) : value.toExponential(1);
    };
    const show = (/** @type {uPlot} */ { cursor: { idx }, data: [positions] }) =>
      this.#showValues(typeof idx === "number" ? positions[idx] : undefined);
    return {
      ...this.#box.size(),
      padding: [8, 16, 0, 0],
      legend: { show: false },
      cursor: { y: false, drag: { x: false }, points: { show: false } },
      scales: { x: { time: false }, y: isLogarithmic ? { distr: 3 } : {} },
      axes: [
        { ...axis, size: 22, space: 60, grid: { show: false } },
        {
          ...axis,
          size: 48,
          space: 24,
          grid: { stroke: faint(0.09), width: 1 },
          values: (_plot, ticks) => ticks.map(label),
        },
      ],
      series: [{}, ...series],
      hooks: { setCursor: [show] },
    };
  }
}
