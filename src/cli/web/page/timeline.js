// Who had which GPU when, and until when running jobs may keep theirs.

/** @import { History, MeshNode, State, Tenure, View } from "./types.js" */
import { api } from "./api.js";
import { h, render } from "./dom.js";
import { between, clock, count, day, matches, number, userClass } from "./format.js";
import { PERIODS } from "./node.js";
import {
  choice,
  chosen,
  jobAddress,
  missing,
  models,
  nodeAddress,
  problem,
  silence,
  user,
} from "./parts.js";
import { follow, setParams, watch } from "./store.js";

const NODES_PER_PAGE = 24;

/** The share of the width that lies after now. */
const FUTURE = 0.12;

const MINUTE = 60_000;

/** Minutes between two ticks of the axis. */
const STEPS = [1, 2, 5, 15, 30, 60, 180, 360, 1440, 2880, 10_080];

/** @type {typeof PERIODS} `fit` begins with the first job of the last day. */
const RANGES = { fit: { title: "Fit", hours: 24 }, ...PERIODS };

/**
 * `place` turns a time into a share of the width.
 * @typedef {{ start: number, end: number, now: number, place: (time: number) => number }} Scale
 */

/** @type {View} */
export const timeline = {
  id: "timeline",
  title: "Timeline",
  filter: "Filter: user, job, node",
  open(root, signal) {
    const rangeOf = (/** @type {State} */ state) => chosen(state.params, "range", RANGES);
    const history = follow(
      signal,
      (state) => {
        // Each node reads the whole range for each request, so only a short range of a small mesh
        // is asked for after every change.
        const isShort = RANGES[rangeOf(state)].hours <= 24;
        const isCheap = isShort && state.mesh.nodes.length <= NODES_PER_PAGE;
        const pace = isShort ? 15_000 : 5 * MINUTE;
        return [rangeOf(state), isCheap && state.mesh.jobs_version, Math.floor(state.now / pace)];
      },
      /** @returns {Promise<History>} */
      (state, signal) => {
        const since = new Date(
          state.now - RANGES[rangeOf(state)].hours * 60 * MINUTE,
        ).toISOString();
        return api("/v1/mesh/history", { query: { since, points: 0 }, signal });
      },
    );
    watch(signal, (state) => {
      const { value, error } = history;
      const { toolbar, chart } = value
        ? draw(value, rangeOf(state), state)
        : { toolbar: [], chart: !error && h("p.empty", {}, "Loading…") };
      const top = h("div.toolbar", {}, choice("range", RANGES, rangeOf(state)), toolbar);
      render(root, top, problem(error), missing(value?.silent), chart);
    });
  },
};

/**
 * @param {History} history
 * @param {string} range
 * @param {State} state
 */
function draw(history, range, { mesh, now, filter, params }) {
  const byNode = new Map(history.nodes.map((node) => [node.id, node]));
  const all = mesh.nodes.flatMap((node) => {
    const passes = (/** @type {Tenure} */ it) =>
      matches(filter, [node.name, it.job, it.name, it.owner]);
    const tenures = byNode.get(node.id)?.tenures.filter(passes) ?? [];
    return node.gpus.length && (tenures.length || matches(filter, [node.name]))
      ? [{ node, tenures }]
      : [];
  });
  const pages = Math.ceil(all.length / NODES_PER_PAGE);
  const page = Math.max(0, Math.min(pages - 1, Math.floor(Number(params.get("page"))) || 0));
  const shown = all.slice(page * NODES_PER_PAGE, (page + 1) * NODES_PER_PAGE);
  const tenures = shown.flatMap((it) => it.tenures);
  const first = tenures.reduce((first, it) => Math.min(first, Date.parse(it.since)), now - MINUTE);
  const start = Math.max(now - RANGES[range].hours * 60 * MINUTE, range === "fit" ? first : 0);
  const end = start + (now - start) / (1 - FUTURE);
  const place = (/** @type {number} */ time) =>
    Math.max(0, Math.min(1, (time - start) / (end - start)));
  const scale = { start, end, now, place };
  const owners = [...new Set(tenures.map((it) => it.owner))].sort();
  const turn = (/** @type {string} */ title, /** @type {number} */ to) =>
    h(
      "button",
      { disabled: to < 0 || to >= pages, onclick: () => setParams({ page: String(to) }) },
      title,
    );
  const pager = pages > 1 && [
    turn("Previous", page - 1),
    `${page + 1} of ${pages}`,
    turn("Next", page + 1),
  ];
  const toolbar = [h("div.legend", {}, owners.map(user)), h("div.toolbar.push", {}, pager)];
  const omitted = shown.reduce(
    (sum, { node }) => sum + (byNode.get(node.id)?.tenures_omitted ?? 0),
    0,
  );
  const lanes = shown.map(({ node, tenures }) => lane(node, tenures, scale));
  const chart = [
    lanes.length
      ? h("div.card.timeline", {}, axis(scale), lanes)
      : h("p.card.empty", {}, "No GPUs to show."),
    omitted > 0 && h("p.muted.small", {}, `${number(omitted)} short tasks are left out.`),
  ];
  return { toolbar, chart };
}

/** @param {Scale} scale */
function axis({ start, end, now, place }) {
  const step =
    MINUTE *
    (STEPS.find((step) => (end - start) / (step * MINUTE) <= 8) ?? STEPS[STEPS.length - 1]);
  const zone = new Date(now).getTimezoneOffset() * MINUTE;
  const ticks = [];
  for (let at = Math.ceil((start - zone) / step) * step + zone; at < end; at += step) {
    const isMidnight = (at - zone) % (1440 * MINUTE) === 0;
    // The label would run into that of now.
    const label = Math.abs(place(at) - place(now)) > 0.1 && (isMidnight ? day(at) : clock(at, at));
    ticks.push(h("span.tick", { vars: { from: place(at) } }, h("span", {}, label)));
  }
  const present = h("span.tick.now", { vars: { from: place(now) } }, h("span", {}, "now"));
  return h("div.axis", { "aria-hidden": "true" }, ticks, present);
}

/** @param {number[]} rows Joins neighbours, and returns the first row and the length of each run. */
function runsOf(rows) {
  /** @type {number[][]} */
  const runs = [];
  for (const row of rows.filter((row) => row >= 0).sort((a, b) => a - b)) {
    const last = runs.at(-1);
    if (last && last[0] + last[1] === row) last[1] += 1;
    else runs.push([row, 1]);
  }
  return runs;
}

/**
 * Finds the rows of each tenure. Those that share a GPU at some time divide its row among them.
 * @param {MeshNode} node
 * @param {Tenure[]} tenures In the order of their starts.
 */
function arrange(node, tenures) {
  const rowOf = (/** @type {Tenure} */ tenure, /** @type {number} */ at) => {
    const row = node.gpus.findIndex((gpu) => gpu.uuid === tenure.gpu_uuids[at]);
    // The card may have been replaced since.
    return row >= 0 ? row : node.gpus.findIndex((gpu) => gpu.index === tenure.gpus[at]);
  };
  /** @type {Map<string, number[]>} For each set of rows, until when each of its parts is taken. */
  const taken = new Map();
  const all = tenures.map((tenure) => {
    const rows = tenure.gpus.map((_, at) => rowOf(tenure, at));
    const isOver = (/** @type {number} */ end) => end <= Date.parse(tenure.since);
    const before = taken.get(String(rows)) ?? [];
    const ends = before.every(isOver) ? [] : before;
    const part = ends.some(isOver) ? ends.findIndex(isOver) : ends.length;
    ends[part] = tenure.until ? Date.parse(tenure.until) : Infinity;
    taken.set(String(rows), ends);
    return { tenure, rows, part, ends };
  });
  return all.map(({ tenure, rows, part, ends }) => {
    const height = (/** @type {number} */ rows) => rows / ends.length;
    const runs = runsOf(rows).map(([row, rows]) => [row + part * height(rows), height(rows)]);
    return { ...tenure, runs };
  });
}

/**
 * @param {MeshNode} node
 * @param {Tenure[]} tenures
 * @param {Scale} scale
 */
function lane(node, tenures, { now, place }) {
  const indexes = node.gpus.map((gpu) => gpu.index);
  const limits = new Map(node.gpus.flatMap((gpu) => gpu.jobs.map((job) => [job.id, job.ends_by])));
  const bars = arrange(node, tenures).flatMap(({ job, name, owner, gpus, since, until, runs }) => {
    const [from, to] = [place(Date.parse(since)), place(until ? Date.parse(until) : now)];
    const limit = !until && limits.get(job);
    const time = `${clock(since, now)} to ${until ? clock(until, now) : "now"}, ${between(since, until ?? now)}`;
    const title = `${name} of ${owner}\n${count(gpus.length, "GPU")}, ${time}${limit ? `\nends by ${clock(limit, now)}` : ""}`;
    return runs.flatMap(([row, rows]) => {
      const props = { key: `${job} ${since} ${row}`, class: userClass(owner), title };
      const link = {
        ...props,
        href: jobAddress(job),
        "data-item": true,
        vars: { from, to, row, rows },
      };
      const rest = limit && {
        ...props,
        vars: { from: to, to: place(Date.parse(limit)), row, rows },
      };
      return [
        h("a.tenure", link, h("span.clip", {}, name)),
        rest && h("span.tenure.planned", rest),
      ];
    });
  });
  const name = h("h2.clip", {}, h("a", { href: nodeAddress(node.id) }, node.name));
  const label = h(
    "div.label",
    {},
    name,
    silence(node) || h("p.muted.small.optional", {}, models(node)),
  );
  const numbers = h(
    "div.indexes",
    { "aria-hidden": "true" },
    indexes.map((index) => h("span", {}, index)),
  );
  return h("section.lane", { key: node.id }, label, numbers, h("div.track", {}, bars));
}
