// Charts of the load of some GPUs, and of the CPUs and the RAM that a job uses.

/** @import { Curves, History, RequestOptions, State } from "./types.js" */
/** @import uPlot from "./vendor/uPlot.esm.js" */
import { api } from "./api.js";
import { element, h, render } from "./dom.js";
import { GIB, UNKNOWN, clock, day } from "./format.js";
import { missing, problem } from "./parts.js";
import { follow } from "./store.js";

const HEIGHT = 120;

/** Half the width of a label of the time axis, in pixels. */
const LABEL_HALF = 25;

/** Colours that are readable on the light and on the dark background. */
export const COLOURS = "#7c6cf0 #e8862e #22a6c3 #e0559c #3aa872 #b39b1c #4c86f0 #a8785a".split(" ");

/** The time axis is at least so many seconds long, also if there is only one point. */
const SPAN_MIN = 30;

/** @type {(step: number) => Measure["top"]} */
const nextMultiple = (step) => (_line, most) => step * Math.max(1, Math.ceil(most / step));

/**
 * A line belongs to a GPU or to a node. `top` is the end of the axis, for the largest value.
 * @typedef {{ title: string, unit: string, isOfNode?: boolean,
 *   of: (line: Line) => (number | null)[], top: (line: Line, most: number) => number }} Measure
 * @typedef {Partial<Curves> & { label: string, at: number[], cpus?: number[], ram?: number[] }} Line
 * @type {Measure[]}
 */
const MEASURES = [
  { title: "Utilization", unit: "%", of: (gpu) => gpu.utilization ?? [], top: () => 100 },
  {
    title: "GPU memory",
    unit: " GiB",
    of: (gpu) => gpu.memory_used_bytes?.map((bytes) => bytes && bytes / GIB) ?? [],
    top: (gpu) => Math.ceil((gpu.memory_bytes ?? 0) / GIB),
  },
  {
    title: "CPU",
    unit: " CPUs",
    isOfNode: true,
    of: (node) => node.cpus ?? [],
    top: nextMultiple(2),
  },
  {
    title: "RAM",
    unit: " GiB",
    isOfNode: true,
    of: (node) => node.ram ?? [],
    top: nextMultiple(2),
  },
  { title: "Power", unit: " W", of: (gpu) => gpu.power_watts ?? [], top: nextMultiple(100) },
  { title: "Temperature", unit: " °C", of: (gpu) => gpu.temperature ?? [], top: nextMultiple(100) },
];

/**
 * Loads curves whenever `wanted` changes. `draw` draws them, and `history` returns the whole answer.
 * @param {AbortSignal} signal
 * @param {(state: State) => { query: RequestOptions["query"], version: unknown } | undefined} wanted
 */
export function followCurves(signal, wanted) {
  const loaded = follow(
    signal,
    (state) => [wanted(state)?.version],
    async (state, signal) => {
      const query = wanted(state)?.query;
      if (!query) return undefined;
      const asked = api("/v1/mesh/history", { query: { ...query, points: 240 }, signal });
      // The board does not need the library, so it is loaded only here.
      const [history, library] = await Promise.all([asked, import("./vendor/uPlot.esm.js")]);
      const answer = /** @type {History} */ (history);
      return { answer, lines: linesOf(answer), ofNodes: nodeLines(answer), Plot: library.default };
    },
  );
  const charts = MEASURES.map((measure) => new Chart(measure, signal));
  const draw = () => {
    const { value, error } = loaded;
    const drawn = charts.map((chart, at) => {
      return value && chart.draw(MEASURES[at].isOfNode ? value.ofNodes : value.lines, value.Plot);
    });
    const names = value?.lines.map(({ label }, at) =>
      h("span.user", { vars: { user: COLOURS[at % COLOURS.length] } }, label),
    );
    const legend = names && names.length > 1 && h("div.legend", {}, names);
    const all =
      drawn.some(Boolean) &&
      h("div.card.curves", { key: "curves" }, h("div.charts", {}, drawn), legend);
    return [problem(error), missing(value?.answer.silent), all];
  };
  return { draw, history: () => loaded.value?.answer };
}

/**
 * @param {History} history
 * @returns {Line[]}
 */
function linesOf(history) {
  const nodes = history.nodes.filter((node) => node.curves.length > 0);
  return nodes.flatMap(({ name, curves }) =>
    curves.map((it) => ({ ...it, label: `${nodes.length > 1 ? name : "GPU"} ${it.index}` })),
  );
}

/**
 * @param {History} history
 * @returns {Line[]}
 */
function nodeLines(history) {
  return history.nodes.flatMap(({ name, machine }) => {
    if (!machine) return [];
    const cpus = machine.cpu_percent.map((percent) => percent / 100);
    return {
      label: name,
      at: machine.at,
      cpus,
      ram: machine.memory_bytes.map((bytes) => bytes / GIB),
    };
  });
}

/**
 * Labels for the ticks of the time axis.
 * @param {number[]} ticks In seconds since 1970.
 * @param {number} step
 */
function timeLabels(ticks, step) {
  return ticks.map((at) => {
    if (step >= 86_400) return day(at * 1000);
    const seconds = step < 60 ? `:${String(Math.floor(at % 60)).padStart(2, "0")}` : "";
    return clock(at * 1000, at * 1000) + seconds;
  });
}

/** The element of a plot. The plot follows its width, and ends with its view. */
export class PlotBox {
  /** @type {uPlot | undefined} */
  plot;
  #height;

  /**
   * @param {string} className
   * @param {number} height
   * @param {AbortSignal} signal
   */
  constructor(className, height, signal) {
    this.element = element("div", className);
    this.#height = height;
    const resized = new ResizeObserver(() => this.plot?.setSize(this.size()));
    resized.observe(this.element);
    signal.addEventListener("abort", () => {
      resized.disconnect();
      this.plot?.destroy();
    });
  }

  size() {
    return { width: this.element.clientWidth, height: this.#height };
  }

  /**
   * @param {typeof uPlot} Plot
   * @param {uPlot.Options} options
   * @param {uPlot.AlignedData} data
   */
  replace(Plot, options, data) {
    this.plot?.destroy();
    this.plot = new Plot(options, data, this.element);
  }
}

/** The chart of one measure. Its caption has the mean of all lines under the pointer, or now. */
class Chart {
  #box;
  #value = element("b", "push");
  /** @type {Line[]} */
  #lines = [];
  #ink = "";
  #measure;

  /**
   * @param {Measure} measure
   * @param {AbortSignal} signal
   */
  constructor(measure, signal) {
    this.#measure = measure;
    this.#box = new PlotBox("plot", HEIGHT, signal);
  }

  /**
   * @param {Line[]} lines
   * @param {typeof uPlot} Plot
   */
  draw(lines, Plot) {
    const { title, of } = this.#measure;
    if (!lines.some((line) => of(line).some((value) => value !== null))) return false;
    const ink = getComputedStyle(document.body).color;
    if (lines !== this.#lines || ink !== this.#ink) {
      [this.#lines, this.#ink] = [lines, ink];
      const data = Plot.join(lines.map((line) => [line.at, of(line)]));
      if (this.#box.plot?.series.length === data.length) this.#box.plot.setData(data);
      else this.#box.replace(Plot, this.#options(), data);
    }
    const caption = h("figcaption.toolbar", {}, h("span.muted", {}, title), this.#value);
    return h("figure", { key: title }, caption, this.#box.element);
  }

  /** @param {uPlot} plot */
  #showValue({ cursor, data: [times, ...series] }) {
    const at = cursor.idx ?? undefined;
    const values = series.flatMap(
      (line) =>
        (at === undefined ? [...line].findLast((it) => typeof it === "number") : line[at]) ?? [],
    );
    const mean = values.reduce((sum, value) => sum + value, 0) / values.length;
    const text = values.length
      ? `${Number(mean.toFixed(mean < 10 ? 2 : 0))}${this.#measure.unit}`
      : UNKNOWN;
    const time =
      at !== undefined && h("span.muted.small", {}, `${clock(times[at] * 1000, Date.now())} `);
    render(this.#value, time, text);
  }

  /** @returns {uPlot.Options} */
  #options() {
    const faint = (/** @type {number} */ alpha) => () => this.#ink.replace(")", `, ${alpha})`);
    const font = `11px ${getComputedStyle(document.body).fontFamily}`;
    const axis = { stroke: faint(0.65), font, ticks: { show: false }, gap: 4 };
    const series = this.#lines.map((_, at) => {
      const stroke = COLOURS[at % COLOURS.length];
      const fill = at === 0 ? `${stroke}22` : undefined;
      return {
        stroke,
        fill,
        width: 1.5,
        points: { show: (/** @type {uPlot} */ it) => it.data[0].length === 1 },
      };
    });
    const top = (/** @type {number} */ most) =>
      Math.max(...this.#lines.map((line) => this.#measure.top(line, most)));
    const show = (/** @type {uPlot} */ plot) => this.#showValue(plot);
    return {
      ...this.#box.size(),
      padding: [8, 4, 0, 0],
      legend: { show: false },
      cursor: { y: false, drag: { x: false }, sync: { key: "load" } },
      scales: {
        // The library would stretch the axis of a single point over years.
        x: {
          range: ({ data: [times] }) => [
            times[0],
            Math.max(times[times.length - 1], times[0] + SPAN_MIN),
          ],
        },
        y: { range: (_plot, _least, most) => [0, top(most)] },
      },
      axes: [
        {
          ...axis,
          size: 22,
          space: 70,
          grid: { show: false },
          values: (plot, ticks, _axis, space, step) => {
            // A label is centred on its tick, and would be cut off at the right edge.
            const last = (plot.scales.x.max ?? Infinity) - (LABEL_HALF * step) / space;
            return timeLabels(ticks, step).map((label, at) => (ticks[at] > last ? "" : label));
          },
        },
        {
          ...axis,
          size: 32,
          grid: { stroke: faint(0.09), width: 1 },
          splits: (_plot, _axis, _least, most) => [0, most / 2, most],
        },
      ],
      series: [{}, ...series],
      hooks: { setCursor: [show], draw: [show] },
    };
  }
}
