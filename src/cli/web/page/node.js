// One node: its GPUs, their curves, and its facts.

/** @import { Gpu, MeshNode, State } from "./types.js" */
/** @import { Column } from "./parts.js" */
import { followCurves } from "./curves.js";
import { h, render } from "./dom.js";
import { UNKNOWN, between, gib, measure, shortModel } from "./format.js";
import {
  card,
  choice,
  chosen,
  facts,
  jobAddress,
  notesOf,
  silence,
  statePill,
  table,
  user,
} from "./parts.js";
import { processesCard } from "./processes.js";
import { watch } from "./store.js";

/** @type {Record<string, { title: string, hours: number }>} */
export const PERIODS = {
  "1h": { title: "Hour", hours: 1 },
  "1d": { title: "Day", hours: 24 },
  "7d": { title: "Week", hours: 7 * 24 },
  "30d": { title: "Month", hours: 30 * 24 },
};

/** @param {MeshNode} node */
export function roles({ controller, me }) {
  return [
    controller && h("span.pill.accent", {}, "controller"),
    me && h("span.pill", {}, "this node"),
  ];
}

/** @param {MeshNode} node */
export function labelsOf({ labels }) {
  return Object.entries(labels)
    .map(([name, value]) => `${name}=${value}`)
    .join(" ");
}

/**
 * @param {HTMLElement} root
 * @param {AbortSignal} signal
 * @param {string} name The node's id or name.
 */
export function openNode(root, signal, name) {
  const find = (/** @type {State} */ { mesh }) =>
    mesh.nodes.find((node) => node.id === name) ??
    mesh.nodes.findLast((node) => node.name === name);
  const curves = followCurves(signal, (state) => {
    const node = find(state);
    const { hours } = PERIODS[chosen(state.params, "period", PERIODS)];
    const since = new Date(state.now - hours * 3_600_000).toISOString();
    const version = [hours, Math.floor(state.now / (hours > 1 ? 60_000 : 5000))];
    return node && { query: { node: node.id, since }, version };
  });
  watch(signal, (state) => {
    const node = find(state);
    if (!node) return render(root, h("p.card.empty", {}, `The mesh has no node ${name}.`));
    document.title = `${node.name} · gpuvine`;
    const periods = choice("period", PERIODS, chosen(state.params, "period", PERIODS));
    const heading = h(
      "div.toolbar",
      {},
      h("h1", {}, node.name),
      statePill(node.state),
      silence(node),
      roles(node),
      node.gpus.length > 0 && h("div.push", {}, periods),
    );
    const gpus = node.gpus.length
      ? table(columns(state.now), node.gpus, (gpu) => gpu.uuid)
      : h("p.empty", {}, "This node has no GPUs.");
    const about = card("Details", false, h("div.padded", {}, details(node)));
    const both = h("div.columns", { key: "columns" }, h("div.card", {}, gpus), about);
    const notes = notesOf(node) && h("p.lead", {}, notesOf(node));
    render(root, heading, notes, curves.draw(), both, processesCard(curves.history(), "node"));
  });
}

/** @param {MeshNode} node */
function details(node) {
  return facts([
    ["Id", h("code", {}, node.id)],
    ["CPUs", node.cpus],
    ["RAM", `${gib(node.memory_bytes)} GiB`],
    ["Labels", labelsOf(node)],
    ["Always on", node.always_on !== null && (node.always_on ? "yes" : "no")],
    ["Version", node.version],
  ]);
}

/**
 * @param {number} now
 * @returns {Column<Gpu>[]}
 */
function columns(now) {
  const use = (/** @type {Gpu} */ { jobs, why, state }) => {
    const lines = jobs.map(({ id, name, owner, since }) => {
      const link = h("a", { href: jobAddress(id), "data-item": true }, name);
      return h(
        "div.clip",
        {},
        link,
        " ",
        user(owner),
        h("span.muted", {}, ` ${between(since, now)}`),
      );
    });
    return lines.length ? lines : h("span.muted", { title: why }, why ?? state);
  };
  const memory = (/** @type {Gpu} */ { memory_used_bytes: used, memory_bytes: all }) =>
    `${used === null ? UNKNOWN : gib(used)} / ${gib(all)} GiB`;
  return [
    ["GPU", "", (gpu) => [gpu.index, h("span.muted.optional", {}, ` ${shortModel(gpu)}`)]],
    ["Job", "", use],
    ["Load", "number", (gpu) => measure(gpu.utilization, "%")],
    ["GPU memory", "number", memory],
    ["Power", "optional number", (gpu) => measure(gpu.power_watts, " W")],
    ["Temperature", "optional number", (gpu) => measure(gpu.temperature, " °C")],
  ];
}
