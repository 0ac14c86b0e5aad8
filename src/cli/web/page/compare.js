// Several runs in one table, and the curves of the chosen ones in one chart.

/** @import { Comparison, Run, View } from "./types.js" */
/** @import { Column } from "./parts.js" */
import { api } from "./api.js";
import { COLOURS } from "./curves.js";
import { h, render } from "./dom.js";
import { count } from "./format.js";
import { MetricChart, REFRESH, chartControls, loadMetrics, loadPlot } from "./metrics.js";
import { shortPosition, valueCell } from "./metrics.js";
import { card, isActive, jobAddress, problem, statePill, table } from "./parts.js";
import { address, follow, setParams, watch } from "./store.js";

/** So many of the best runs are in the chart until the user chooses. */
const FIRST_CHOSEN = 3;

/** The metrics that the table has besides the chosen one. */
const METRICS_MAX = 4;

/** @type {View} */
export const compare = {
  id: "compare",
  title: "Compare",
  open(root, signal, jobs) {
    const draw = comparisonCard(signal, jobs, true);
    watch(signal, () => render(root, draw()));
  },
};

/**
 * The ids of the runs in the chart.
 * @param {Comparison | undefined} comparison
 */
function chosenRuns(comparison) {
  const runs = comparison?.runs ?? [];
  const named = address().params.get("runs")?.split(",");
  const ids = named ?? runs.slice(0, FIRST_CHOSEN).map((run) => run.id);
  return ids.filter((id) => runs.some((run) => run.id === id)).slice(0, COLOURS.length);
}

/**
 * Returns the function that draws the comparison.
 * @param {AbortSignal} signal
 * @param {string} jobs Their ids or names, with commas.
 * @param {boolean} isWanted Whether it is shown even if no run has a metric.
 */
export function comparisonCard(signal, jobs, isWanted) {
  let isLive = false;
  const tick = (/** @type {number} */ now) => isLive && Math.floor(now / REFRESH);
  const loaded = follow(
    signal,
    ({ params, now }) => [params.get("metric"), tick(now)],
    async ({ params }, signal) => {
      const query = { jobs, sort: params.get("metric") ?? "" };
      /** @type {Comparison} */
      const comparison = await api("/web/comparison", { query, signal });
      isLive = comparison.runs.some(isActive);
      return comparison;
    },
  );
  const curves = follow(
    signal,
    ({ now }) => [chosenRuns(loaded.value), tick(now)],
    async (_, signal) => {
      const ids = chosenRuns(loaded.value);
      const all = await Promise.all(ids.map((id) => loadMetrics(id, signal)));
      return { of: new Map(ids.map((id, at) => [id, all[at].curves])), Plot: await loadPlot() };
    },
  );
  const chart = new MetricChart(280, signal);

  return () => {
    const { value: comparison, error } = loaded;
    if (!comparison) return isWanted && (problem(error) ?? h("p.empty", {}, "Loading…"));
    if (!isWanted && comparison.metrics.length === 0) return undefined;
    const [metric, ids] = [comparison.sorted_by ?? comparison.metrics[0], chosenRuns(comparison)];
    const lines = ids.flatMap((id, colour) => {
      const run = comparison.runs.find((run) => run.id === id);
      const name = run?.curves[metric]?.name;
      const curve = curves.value?.of.get(id)?.find((curve) => curve.name === name);
      return run && curve ? [{ label: labelOf(run, comparison), curve, colour }] : [];
    });
    const drawn = lines.filter((line) => line.curve.axis === lines[0].curve.axis);
    const notes = comparison.missing.map((why) => `some values are missing: ${why}`);
    if (drawn.length < lines.length) notes.push("the chart lacks runs that count other steps");
    const figure = curves.value && drawn.length > 0 && chart.draw(metric, drawn, curves.value.Plot);
    const rows = table(columns(comparison, metric, ids), comparison.runs, (run) => run.id);
    const runs = h("span.muted", {}, count(comparison.runs.length, "run"));
    return card(
      "Comparison",
      [runs, metric && metricMenu(comparison, metric), metric && chartControls()],
      problem(error ?? curves.error),
      notes.length > 0 && h("p.notice", {}, notes.join("; ")),
      figure && h("div.padded", { key: "chart" }, figure),
      h("div.runs", { key: "runs" }, rows),
    );
  };
}

/**
 * @param {Run} run
 * @param {Comparison} comparison
 */
function labelOf(run, { arguments: names }) {
  const values = names.map((name) => `${name}=${run.arguments[name] ?? ""}`);
  return [run.run, ...values].join(" ");
}

/**
 * @param {Comparison} comparison
 * @param {string} metric
 */
function metricMenu({ metrics }, metric) {
  const onchange = (/** @type {Event} */ { target }) =>
    setParams({ metric: /** @type {HTMLSelectElement} */ (target).value });
  const options = metrics.map((name) =>
    h("option", { key: name, value: name, selected: name === metric }, name),
  );
  return h("select", { key: metric, "aria-label": "Metric", onchange }, options);
}

/**
 * @param {Comparison} comparison
 * @param {string | undefined} metric
 * @param {string[]} ids
 * @returns {Column<Run>[]}
 */
function columns(comparison, metric, ids) {
  const toggle = (/** @type {Run} */ { id, run }) => {
    const at = ids.indexOf(id);
    const next = at < 0 ? [...ids, id] : ids.filter((other) => other !== id);
    return h("button.swatch", {
      onclick: () => setParams({ runs: next.join(",") || "none" }),
      disabled: at < 0 && ids.length >= COLOURS.length,
      vars: { user: COLOURS[at] },
      "aria-pressed": String(at >= 0),
      "aria-label": `Show run ${run} in the chart`,
    });
  };
  const name = (/** @type {Run} */ { id, run }) => {
    const [job, index] = id.split(".");
    const href = jobAddress(job) + (index ? `?task=${index}` : "");
    return [
      h("a", { href }, run),
      id === comparison.best && [" ", h("span.pill.good", {}, "best")],
    ];
  };
  /** @type {(name: string) => Column<Run>} */
  const argument = (name) => [name, "", (run) => run.arguments[name]];
  /** @type {(name: string) => Column<Run>} */
  const values = (name) => [
    name,
    name === metric ? "number" : "optional number",
    (run) => Object.hasOwn(run.values, name) && valueCell(run.values[name]),
  ];
  const others = comparison.metrics.filter((name) => name !== metric).slice(0, METRICS_MAX);
  const hasEpochs = comparison.runs.some((run) => run.axis === "epoch");
  return [
    ["", "", toggle],
    ["Run", "", name],
    ...comparison.arguments.map(argument),
    ...(metric === undefined ? [] : [metric, ...others]).map(values),
    [
      hasEpochs ? "Epoch" : "Step",
      "optional number",
      (run) => run.position !== null && shortPosition(run.position),
    ],
    ["State", "optional", (run) => statePill(run.state)],
  ];
}
