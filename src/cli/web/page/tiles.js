// The GPUs of a node: as tiles with their load, or as small cells for a large mesh.

/** @import { Curves, Gpu, History, MeshNode, State } from "./types.js" */
import { h } from "./dom.js";
import { UNKNOWN, between, gib, measure, shortModel, userClass } from "./format.js";
import { jobAddress, models, nodeAddress, silence, statePill } from "./parts.js";

/** Seconds and points of the curve in a tile. */
export const SPARK = { seconds: 600, points: 120 };

/** From this temperature on, in degrees Celsius, most GPUs slow down. */
const HOT = 85;

/** Seconds for which a job has to leave its GPU unused before the tile says so. */
const IDLE_AFTER = 60;

/** @type {Record<string, string>} Words for states whose names do not explain them. */
const WORDS = { busy: "other use", leased: "in use", unreachable: "no answer" };

/** @param {Gpu} gpu */
export function kindOf(gpu) {
  if (gpu.jobs.length > 0) return "taken";
  if (gpu.state === "free") return gpu.reserved_for ? "reserved" : "free";
  return ["broken", "quarantined"].includes(gpu.state) ? "broken" : "closed";
}

/** @param {Gpu} gpu */
function reservation(gpu) {
  return kindOf(gpu) === "reserved" ? ["reserved", `for ${gpu.reserved_for}`] : undefined;
}

/** @param {History | undefined} history */
export function curvesByGpu(history) {
  const all = history?.nodes.flatMap((node) => node.curves.map((it) => ({ node, it }))) ?? [];
  return new Map(all.map(({ node, it }) => [`${node.id} ${it.uuid}`, it]));
}

/**
 * @param {MeshNode} node
 * @param {Gpu} gpu
 */
function common(node, gpu) {
  const [job] = gpu.jobs;
  const task = job?.elements ? `?task=${job.elements.split("-").pop()}` : "";
  return {
    key: gpu.uuid,
    class: job ? `taken ${userClass(job.owner)}` : kindOf(gpu),
    href: job && gpu.jobs.length === 1 ? jobAddress(job.id) + task : nodeAddress(node.id),
  };
}

/**
 * All that is known of a GPU, for its tooltip.
 * @param {MeshNode} node
 * @param {Gpu} gpu
 * @param {number} now
 */
function describe(node, gpu, now) {
  const used = gpu.memory_used_bytes === null ? UNKNOWN : gib(gpu.memory_used_bytes);
  const jobs = gpu.jobs.map(({ name, owner, since, ends_by: end }) => {
    const left = end ? `, at most ${between(now, end)} more` : "";
    return `${name} of ${owner}, for ${between(since, now)}${left}`;
  });
  const load = [measure(gpu.utilization, "%"), `${used} of ${gib(gpu.memory_bytes)} GiB`];
  load.push(measure(gpu.power_watts, " W"), measure(gpu.temperature, " °C"));
  const state = jobs.length ? jobs : [reservation(gpu)?.join(" ") ?? gpu.why ?? gpu.state];
  return [`${node.name}, GPU ${gpu.index}: ${shortModel(gpu)}`, ...state, load.join(" · ")].join(
    "\n",
  );
}

/**
 * The utilization since the job has the GPU, as pairs of seconds and percent.
 * @param {Gpu} gpu
 * @param {Curves | undefined} curves
 * @param {number} now
 */
function recentLoad(gpu, curves, now) {
  const since = Math.min(...gpu.jobs.map((job) => Date.parse(job.since) / 1000));
  const past = curves?.at.map((at, index) => [at, curves.utilization[index]]) ?? [];
  const points = [...past, [now / 1000, gpu.utilization]];
  return /** @type {number[][]} */ (
    points.filter(([at, it]) => it !== null && Number(at) >= since)
  );
}

/** @param {number[][]} points */
function sparkline(points) {
  if (points.length === 0) return false;
  // A single value is drawn as a level.
  const all = points.length > 1 ? points : [[points[0][0] - 1, points[0][1]], points[0]];
  const [start, span] = [all[0][0], all[all.length - 1][0] - all[0][0] || 1];
  const line = all.map(([at, it]) => `${(((at - start) / span) * 100).toFixed(1)} ${100 - it}`);
  const box = { viewBox: "0 0 100 100", preserveAspectRatio: "none", "aria-hidden": "true" };
  const area = h("path.area", { d: `M0 100L${line.join("L")}V100z` });
  return h("svg", box, area, h("path.line", { d: `M${line.join("L")}` }));
}

/**
 * @param {Gpu} gpu
 * @param {number[][]} points
 */
function takenBody(gpu, points) {
  const last = points.at(-1)?.[0] ?? 0;
  const lastUse = points.findLast(([, load]) => load > 0) ?? points[0];
  const isIdle = lastUse !== undefined && last - lastUse[0] >= IDLE_AFTER;
  const warning = gpu.jobs.some((job) => job.gives_way) ? "preempted" : isIdle && "idle";
  const [job, ...others] = gpu.jobs;
  const name = job.elements ? `${job.name}.${job.elements}` : job.name;
  const owners = [...new Set(gpu.jobs.map((job) => job.owner))].join(", ");
  return [
    h("b.name.clip", {}, others.length ? `${gpu.jobs.length} jobs` : name),
    h("span.owner", {}, h("span.clip", {}, owners), h("b", {}, measure(gpu.utilization, "%"))),
    h("span.spark", {}, sparkline(points), warning && h("span.pill.warn", {}, warning)),
  ];
}

/**
 * @param {MeshNode} node
 * @param {Gpu} gpu
 * @param {Curves | undefined} curves
 * @param {number} now
 */
function tile(node, gpu, curves, now) {
  const { memory_used_bytes: used, temperature, power_watts: power } = gpu;
  const [word, why] = reservation(gpu) ?? [WORDS[gpu.state] ?? gpu.state, gpu.why];
  const body = gpu.jobs.length
    ? takenBody(gpu, recentLoad(gpu, curves, now))
    : h("span.state", {}, h("b", {}, word), h("span", {}, why));
  const memory = `${used === null ? "" : `${gib(used)}/`}${gib(gpu.memory_bytes)}G`;
  const heat = temperature !== null && temperature >= HOT ? "hot" : undefined;
  const head = h(
    "span.head",
    {},
    h("span.index", {}, gpu.index),
    power !== null && h("span", {}, `${power} W`),
    temperature !== null && h("span", { class: heat }, `${temperature}°`),
  );
  const bar = h("span.bar", { vars: { share: ((used ?? 0) / gpu.memory_bytes).toFixed(2) } });
  const props = { ...common(node, gpu), title: describe(node, gpu, now), "data-item": true };
  return h("a.tile", props, head, body, h("span.memory", {}, bar, memory));
}

/**
 * @param {MeshNode} node
 * @param {Gpu[]} gpus
 * @param {Map<string, Curves>} curves
 * @param {State} state
 */
export function tiledNode(node, gpus, curves, { now }) {
  const header = h(
    "header",
    { title: node.note },
    h("h2.clip", {}, h("a", { href: nodeAddress(node.id) }, node.name)),
    h("span.muted.small.clip", {}, models(node)),
    silence(node) || (node.state !== "serving" && statePill(node.state)),
  );
  const tiles = gpus.map((gpu) => tile(node, gpu, curves.get(`${node.id} ${gpu.uuid}`), now));
  const props = { key: node.id, class: node.is_silent && "silent", vars: { gpus: gpus.length } };
  return h("section.node", props, header, tiles);
}

/**
 * @param {MeshNode} node
 * @param {Gpu[]} gpus
 * @param {number} now
 */
export function cells(node, gpus, now) {
  const all = gpus.map((gpu) => {
    // With steps of a tenth, the browser restyles fewer cells.
    const vars = { share: Math.ceil((gpu.utilization ?? 0) / 10) / 10 };
    // Thousands of tooltips would take longer than the rest of the picture.
    const onpointerenter = (/** @type {{ target: HTMLElement }} */ { target }) => {
      target.title = describe(node, gpu, now);
    };
    return h("a.cell", { ...common(node, gpu), vars, onpointerenter, tabindex: -1 });
  });
  return h("div.cells", { "aria-hidden": "true" }, all);
}

/**
 * @param {MeshNode} node
 * @param {Gpu[]} gpus
 * @param {State} state
 */
export function compactNode(node, gpus, { now }) {
  const free = gpus.filter((gpu) => kindOf(gpu) === "free").length;
  const age = node.age_secs === null ? "no answer" : `${between(0, node.age_secs * 1000)} old`;
  const aside = node.is_silent ? h("span.old", {}, age) : free > 0 && h("span.good", {}, free);
  const title = `${node.name}: ${free} of ${gpus.length} free, ${shortModel(gpus[0])}`;
  const link = { href: nodeAddress(node.id), title, "data-item": true };
  return h(
    "div.small-node",
    { key: node.id, class: node.is_silent && "silent" },
    h("a", link, h("span.clip", {}, node.name), aside),
    cells(node, gpus, now),
  );
}
