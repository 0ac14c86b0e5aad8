// The processes of a job, or of all jobs on a node.

/** @import { History, TaskProcess } from "./types.js" */
/** @import { Column } from "./parts.js" */
import { UNKNOWN, memory } from "./format.js";
import { h } from "./dom.js";
import { card, jobAddress, sorted, table, user } from "./parts.js";

/** @typedef {TaskProcess & { node: string }} Row */

/**
 * @param {History | undefined} history
 * @param {"job" | "node"} page The column that would only repeat the page's subject is left out.
 * @returns {import("./dom.js").Tag | false}
 */
export function processesCard(history, page) {
  const nodes = history?.nodes ?? [];
  const rows = nodes.flatMap(({ name, processes = [] }) =>
    processes.map((process) => ({ ...process, node: name })),
  );
  if (rows.length === 0) return false;

  const job = (/** @type {Row} */ { job, owner }) => [
    h("a", { href: jobAddress(job) }, job),
    " ",
    user(owner),
  ];
  const onGpu = (/** @type {Row} */ { gpu_memory_bytes: bytes }) =>
    bytes === null ? UNKNOWN : memory(bytes);
  /** @type {Column<Row>[]} */
  const columns = [
    ["Process", "", (row) => row.program, "program"],
    ["PID", "optional number", (row) => row.pid, "pid"],
    page === "job"
      ? ["Node", "optional", (row) => row.node, "node"]
      : ["Job", "optional", job, "job"],
    ["CPU", "number", (row) => `${row.cpu_percent}%`, "cpu_percent"],
    ["RAM", "number", (row) => memory(row.memory_bytes), "memory_bytes"],
    ["GPU memory", "optional number", onGpu, "gpu_memory_bytes"],
  ];
  const list = table(columns, sorted(rows, Reflect.get), (row) => `${row.node} ${row.pid}`);
  return card("Processes", false, h("div.elements", {}, list));
}
