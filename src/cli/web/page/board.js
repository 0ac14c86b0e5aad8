// The board: a summary, all GPUs by node, and the queue.

/** @import { Gpu, History, Mesh, MeshNode, State, View } from "./types.js" */
/** @import { Child } from "./dom.js" */
import { api } from "./api.js";
import { h, render } from "./dom.js";
import { UNKNOWN, count, matches, measure, number, shortModel, userClass } from "./format.js";
import { choice, chosen } from "./parts.js";
import { followQueue, queueCard } from "./queue.js";
import { follow, setParams, watch } from "./store.js";
import { SPARK, compactNode, curvesByGpu, kindOf, tiledNode } from "./tiles.js";

/** With more GPUs, the board is compact unless the user chooses tiles. */
const TILES_MAX = 96;

/** Most users and models that the summary names. */
const NAMED_MAX = 8;

const SIZES = { tiles: { title: "Tiles" }, compact: { title: "Compact" } };

/** @type {View} */
export const board = {
  id: "gpus",
  title: "GPUs",
  filter: "Filter: user, job, model, free",
  open(root, signal) {
    const queue = followQueue(signal);
    // Every node has to be asked for its curves, so a compact board does without them.
    const history = follow(
      signal,
      (state) => [Math.floor(state.now / 10_000), layout(state).size],
      /** @returns {Promise<History | undefined>} */
      async (state, signal) => {
        if (layout(state).size !== "tiles") return undefined;
        const since = new Date(state.now - SPARK.seconds * 1000).toISOString();
        return api("/v1/mesh/history", { query: { since, points: SPARK.points }, signal });
      },
    );
    watch(signal, (state) => {
      const nodes = h("div.stack", {}, summary(state), allNodes(state, history.value));
      render(root, nodes, h("aside", {}, queueCard(queue, state)));
    });
  },
};

/** @param {Mesh} mesh */
function members(mesh) {
  return mesh.nodes.filter((node) => !["left", "expelled"].includes(node.state));
}

/** @param {State} state The GPUs that pass the filter, by node, and how they are drawn. */
function layout({ mesh, filter, params }) {
  const passing = (/** @type {MeshNode} */ node) =>
    node.gpus.filter((gpu) => {
      const jobs = gpu.jobs.flatMap((job) => [job.id, job.name, job.owner]);
      return matches(filter, [node.name, gpu.model, gpu.state, ...jobs]);
    });
  const all = members(mesh).map((node) => ({ node, gpus: filter ? passing(node) : node.gpus }));
  const nodes = all.filter(({ gpus }) => gpus.length > 0);
  const gpus = sum(nodes.map((it) => it.gpus.length));
  return {
    nodes,
    gpus,
    size: chosen(params, "size", SIZES, gpus > TILES_MAX ? "compact" : "tiles"),
  };
}

/**
 * @param {State} state
 * @param {History | undefined} history
 */
function allNodes(state, history) {
  const { nodes, gpus, size } = layout(state);
  if (gpus === 0) {
    const told = state.filter ? "No GPU matches the filter." : "No node of this mesh has GPUs.";
    return h("p.card.empty", {}, told);
  }
  const curves = curvesByGpu(history);
  const drawn = nodes.map(({ node, gpus }) =>
    size === "tiles" ? tiledNode(node, gpus, curves, state) : compactNode(node, gpus, state),
  );
  const counted = h(
    "span.muted.small",
    {},
    `${count(gpus, "GPU")} on ${count(nodes.length, "node")}`,
  );
  return [
    h("div.board", { key: size }, h("div", { class: size }, drawn)),
    h("div.toolbar", {}, counted, h("div.push", {}, choice("size", SIZES, size))),
  ];
}

/** @param {number[]} values */
function sum(values) {
  return values.reduce((all, value) => all + value, 0);
}

/** @param {[string, number][]} shares Adds up by name, and returns the largest first. */
function tally(shares) {
  /** @type {Map<string, number>} */
  const sums = new Map();
  for (const [name, share] of shares) sums.set(name, (sums.get(name) ?? 0) + share);
  return [...sums].sort(([a, one], [b, other]) => other - one || a.localeCompare(b));
}

/**
 * @param {Child} value
 * @param {Child} label
 * @param {string} [href]
 */
function figure(value, label, href) {
  return h(
    href ? "a.figure" : "div.figure",
    { href },
    h("b", {}, value),
    h("span.muted.small", {}, label),
  );
}

/** @param {State} state */
function summary(state) {
  const { mesh } = state;
  const gpus = members(mesh).flatMap((node) => node.gpus);
  const free = gpus.filter((gpu) => kindOf(gpu) === "free");
  const live = members(mesh).filter((node) => !node.is_silent);
  const loads = live.flatMap((node) => node.gpus.flatMap((gpu) => gpu.utilization ?? []));
  // The MIG slices of a card have its index, and each reports the power of the whole card.
  const cards = live.map((node) => new Map(node.gpus.map((it) => [it.index, it.power_watts ?? 0])));
  const watts = sum(cards.flatMap((ofNode) => [...ofNode.values()]));
  const power =
    watts < 1000 ? `${watts} W` : `${(watts / 1000).toFixed(watts < 100_000 ? 1 : 0)} kW`;
  const byModel = tally(free.map((gpu) => [shortModel(gpu), 1]));
  const named = byModel.slice(0, NAMED_MAX).map(([model, gpus]) => `${gpus} × ${model}`);
  const headline = h(
    "div.figure.headline",
    {},
    h(
      "h1",
      {},
      h(free.length > 0 ? "b.good" : "b", {}, number(free.length)),
      ` of ${count(gpus.length, "GPU")} free`,
    ),
    h("span.muted.small", {}, named.join(" · ")),
  );
  const figures = h(
    "div.figures",
    {},
    headline,
    figure(number(mesh.jobs_running), "running", "#/jobs?state=running"),
    figure(number(mesh.jobs_waiting), "waiting", "#/jobs?state=waiting"),
    figure(loads.length ? measure(sum(loads) / loads.length, "%") : UNKNOWN, "utilization"),
    watts > 0 && figure(power, "power"),
  );
  return h("section.card.summary", { "aria-label": "Summary" }, figures, allocation(gpus, state));
}

/**
 * A bar of who has how many GPUs. Its legend sets the filter.
 * @param {Gpu[]} gpus
 * @param {State} state
 */
function allocation(gpus, { filter }) {
  const users = tally(
    gpus.flatMap(({ jobs }) =>
      jobs.map((job) => /** @type {[string, number]} */ ([job.owner, 1 / jobs.length])),
    ),
  );
  const ofKind = (/** @type {string} */ kind) => gpus.filter((gpu) => kindOf(gpu) === kind).length;
  const others = users.slice(NAMED_MAX);
  const parts = [
    ...users
      .slice(0, NAMED_MAX)
      .map(([name, gpus]) => ({ name, gpus, kind: userClass(name), word: name })),
    {
      name: count(others.length, "other"),
      gpus: sum(others.map(([, gpus]) => gpus)),
      kind: "others",
      word: "",
    },
    { name: "broken", gpus: ofKind("broken"), kind: "broken", word: "" },
    { name: "unavailable", gpus: ofKind("closed"), kind: "closed", word: "" },
    { name: "reserved", gpus: ofKind("reserved"), kind: "reserved", word: "" },
    { name: "free", gpus: ofKind("free"), kind: "free", word: "free" },
  ].filter((part) => part.gpus > 0);
  const bar = parts.map(({ kind, gpus }) => h("span", { class: kind, vars: { gpus } }));
  const legend = parts.map(({ name, gpus, kind, word }) => {
    const label = [
      h("span.user", { class: kind }, name),
      h("b", {}, number(Math.round(gpus * 10) / 10)),
    ];
    if (!word) return h("span", {}, label);
    const onclick = () => setParams({ q: filter === word ? "" : word });
    return h(
      "button.plain",
      { key: name, onclick, "aria-pressed": String(filter === word) },
      label,
    );
  });
  return [h("div.allocation", { "aria-hidden": "true" }, bar), h("div.legend", {}, legend)];
}
