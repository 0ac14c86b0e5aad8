// The nodes of the mesh.

/** @import { MeshNode, View } from "./types.js" */
/** @import { Column } from "./parts.js" */
import { h, render } from "./dom.js";
import { count, gib, matches } from "./format.js";
import { labelsOf, openNode, roles } from "./node.js";
import { models, nodeAddress, silence, statePill, table } from "./parts.js";
import { watch } from "./store.js";
import { cells } from "./tiles.js";

/** @param {MeshNode} node */
function free({ gpus }) {
  return (
    gpus.length > 0 && `${gpus.filter((gpu) => gpu.state === "free").length} of ${gpus.length}`
  );
}

/** @type {(now: number) => Column<MeshNode>[]} */
const columns = (now) => [
  ["Node", "", (node) => h("a", { href: nodeAddress(node.id), "data-item": true }, node.name)],
  ["State", "pills", (node) => [statePill(node.state), silence(node), roles(node)]],
  ["Free", "number", free],
  [
    "Load",
    "optional",
    (node) => h("div", { class: node.is_silent && "silent" }, cells(node, node.gpus, now)),
  ],
  ["GPUs", "optional", models],
  ["CPUs", "optional number", (node) => node.cpus],
  ["Memory", "optional number", (node) => `${gib(node.memory_bytes)} GiB`],
  ["Version", "optional", (node) => node.version],
  [
    "Notes",
    "optional muted",
    (node) => h("span", { title: node.note }, node.note ?? labelsOf(node)),
  ],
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
        ? table(columns(now), shown, (node) => node.id)
        : h("p.empty", {}, "No node matches the filter.");
      render(root, h("p.muted", {}, told), h("div.card", {}, list));
    });
  },
};
