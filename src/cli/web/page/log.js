// The live log of a job.
//
// Each stream has a terminal of its own. The order between the two is not exact, so on a shared
// one, the cursor movements of progress bars would overwrite the wrong lines.

/** @import { Job } from "./types.js" */
import { ApiError, jobPath, request, toApiError } from "./api.js";
import { h } from "./dom.js";
import { card, problem } from "./parts.js";
import { RETRY, address, notify, pause, setParams, whileVisible } from "./store.js";

/** Lines of each output with which the log starts. */
const TAIL = 2000;

/**
 * @typedef {import("./terminal.js").Screen} Screen
 * @typedef {{ screens?: Record<string, Screen>, error?: ApiError, hasEnded?: boolean }} Log
 */

/**
 * The job, or the chosen task of an array or of a job over several nodes.
 * @param {Job} job
 */
export function taskOf(job) {
  if (!job.array && !job.gang) return job.id;
  const first = /^\d+/.exec(job.array?.spec ?? "")?.[0] ?? "0";
  return `${job.id}.${address().params.get("task") ?? latestReplica(job) ?? first}`;
}

/** @param {Job} job If it is a service: the last replica that runs, or else that has run. */
function latestReplica({ array, details }) {
  if (!array || !details?.service) return undefined;
  const { running_indexes: running, succeeded, failed, cancelled, waiting } = array;
  // The last element never runs. It counts as cancelled once the service has ended.
  const ended = succeeded + failed + cancelled - (waiting > 0 ? 0 : 1);
  return /\d+$/.exec(running ?? "")?.[0] ?? Math.max(ended - 1, 0);
}

/**
 * Returns the function that draws the card.
 * @param {AbortSignal} signal
 */
export function logCard(signal) {
  let open = { task: "", log: /** @type {Log} */ ({}), stop: new AbortController() };
  return (/** @type {Job} */ job) => {
    const task = taskOf(job);
    const mayHaveOutput =
      job.started !== null || job.state !== "waiting" || job.attempt > 1 || !!job.details?.service;
    if (task !== open.task && mayHaveOutput) {
      open.stop.abort();
      open = { task, log: {}, stop: new AbortController() };
      void followLog(task, open.log, AbortSignal.any([signal, open.stop.signal]));
    }
    const { screens, error, hasEnded } = open.log;
    const isLive = job.state === "running" && !hasEnded && !error;
    const aside = [
      isLive && h("span.pill.good", {}, "live"),
      task !== job.id && taskField(job, task),
    ];
    const none = h(
      "p.empty",
      {},
      mayHaveOutput ? "Loading…" : "The log begins when the job starts.",
    );
    return card("Log", aside, problem(error), screens ? panes(screens) : none);
  };
}

/** @param {Record<string, Screen>} screens A stream without output has no pane. */
function panes({ stdout, stderr }) {
  if (stderr.isEmpty || stdout.isEmpty) {
    return h("div.screens", {}, (stderr.isEmpty ? stdout : stderr).element);
  }
  const isSwapped = address().params.get("large") === "stderr";
  const onclick = () => setParams({ large: isSwapped ? "" : "stderr" });
  const button = h("button.plain", { onclick }, `Enlarge ${isSwapped ? "stdout" : "stderr"}`);
  return h(
    "div.screens",
    { class: isSwapped ? "small-stdout" : "small-stderr" },
    stdout.element,
    h("div.divider", {}, h("span", {}, "↑ stdout · ↓ stderr"), button),
    stderr.element,
  );
}

/**
 * @param {Job} job
 * @param {string} task
 */
function taskField(job, task) {
  const onchange = (/** @type {{ target: HTMLInputElement }} */ { target }) => {
    if (target.validity.valid) setParams({ task: target.value });
  };
  const max = job.gang && job.gang.nodes - 1;
  const field = h("input", { type: "number", min: 0, max, value: task.split(".").pop(), onchange });
  const label = job.details?.service ? "Replica" : "Element";
  return h("label.toolbar.push.muted", {}, job.gang ? "Node rank" : label, field);
}

/**
 * Reads the log to its end. After a lost connection or a hidden tab, it continues where it was,
 * or with the last lines if it has missed more.
 * @param {string} task
 * @param {Log} log
 * @param {AbortSignal} signal
 */
async function followLog(task, log, signal) {
  // The board does not need the terminal, so it is loaded only here.
  const { Screen } = await import("./terminal.js");
  const screens = { stdout: new Screen(), stderr: new Screen() };
  for (const [name, { element }] of Object.entries(screens)) {
    Object.assign(element, { ariaLabel: name, role: "region" });
  }
  log.screens = screens;
  notify();
  /** @type {Record<string, number>} */
  let next = {};
  while (!signal.aborted && !log.hasEnded) {
    const visible = await whileVisible(signal);
    try {
      const query = { ...next, tail: TAIL };
      const options = { query, signal: visible, isStream: true };
      const response = await request(jobPath(task, "log"), options);
      for await (const piece of jsonLines(response)) {
        if (piece.error) throw new ApiError(piece.error);
        if (log.error) {
          log.error = undefined;
          notify();
        }
        await show(screens, piece);
        next = piece.next ?? next;
        log.hasEnded = piece.ended;
      }
    } catch (error) {
      if (!visible.aborted) log.error = toApiError(error);
    }
    notify();
    await pause(RETRY);
  }
}

/**
 * A note about both streams goes to each that has output.
 * @param {Record<string, Screen>} screens
 * @param {{ stream?: string, base64?: string, note?: string }} piece
 */
async function show(screens, { stream, base64, note }) {
  const used = Object.values(screens).filter((screen) => !screen.isEmpty);
  const ofBoth = used.length > 0 ? used : [screens.stdout];
  for (const screen of stream ? [screens[stream]] : ofBoth) {
    if (base64) await screen.write(Uint8Array.from(atob(base64), (it) => it.charCodeAt(0)));
    if (note) await screen.note(note);
    if (!used.includes(screen)) notify();
  }
}

/** @param {Response} response */
async function* jsonLines({ body }) {
  const reader = body?.pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  for (let read = await reader?.read(); read && !read.done; read = await reader?.read()) {
    const lines = (rest + read.value).split("\n");
    rest = lines.pop() ?? "";
    yield* lines.map((line) => JSON.parse(line));
  }
}
