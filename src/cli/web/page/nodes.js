// The nodes of the mesh.

/** @import { MeshNode, View } from "./types.js" */
/** @import { Column } from "./parts.js" */
import { h, render } from "./dom.js";
import { count, gib, matches } from "./format.js";
import { labelsOf, openNode, roles } from "./node.js";
import { models, nodeAddress, notesOf, silence, sorted, statePill, table } from "./parts.js";
import { watch } from "./store.js";
import { cells } from "./tiles.js";

/** @param {MeshNode} node */
function freeGpus({ gpus }) {
  return gpus.filter((gpu) => gpu.state === "free").length;
}

/** @param {MeshNode} node */
function notes(node) {
  const text = [notesOf(node), labelsOf(node)].filter(Boolean).join("; ");
  return h("span", { title: text }, text);
}

/** @type {(node: MeshNode, column: string) => unknown} */
function valueOf(node, column) {
  if (column === "free") return freeGpus(node);
  return column === "gpus" ? models(node) : Reflect.get(node, column);
}

/** @type {(now: number) => Column<MeshNode>[]} */
const columns = (now) => [
  [
    "Node",
    "",
    (node) => h("a", { href: nodeAddress(node.id), "data-item": true }, node.name),
    "name",
  ],
  ["State", "pills", (node) => [statePill(node.state), silence(node), roles(node)], "state"],
  [
    "Free",
    "number",
    (node) => node.gpus.length > 0 && `${freeGpus(node)} of ${node.gpus.length}`,
    "free",
  ],
  [
    "Load",
    "optional",
    (node) => h("div", { class: node.is_silent && "silent" }, cells(node, node.gpus, now)),
  ],
  ["GPUs", "optional", models, "gpus"],
  ["CPUs", "optional number", (node) => node.cpus, "cpus"],
  ["RAM", "optional number", (node) => `${gib(node.memory_bytes)} GiB`, "memory_bytes"],
  ["Version", "optional", (node) => node.version, "version"],
  ["Notes", "optional muted", notes],
];

/** @type {View} */
export const nodes = {
  id: "nodes",
  title: "Nodes",
  filter: "Filter: name, state, model, label",
  open(root, signal, name) {
    if (name) return openNode(root, signal, name);
    watch(signal, ({ mesh, filter, now }) => {
      const shown = mesh.nodes.filter((node) =>
        matches(filter, [node.name, node.state, models(node), labelsOf(node)]),
      );
      const silent = shown.filter((node) => node.is_silent).length;
      const told = count(shown.length, "node") + (silent ? `, ${silent} without an answer` : "");
      const list = shown.length
        ? table(columns(now), sorted(shown, valueOf), (node) => node.id)
        : h("p.empty", {}, "No node matches the filter.");
      render(root, h("p.muted", {}, told), h("div.card", {}, list));
    });
  },
};
