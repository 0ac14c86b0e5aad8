// The log of a job: both output streams in one pane, live, with a search and a download.

/** @import { Job, LogLine } from "./types.js" */
import { ApiError, api, jobPath, request, toApiError } from "./api.js";
import { h, save } from "./dom.js";
import { count } from "./format.js";
import { card, problem } from "./parts.js";
import { Screen } from "./screen.js";
import { RETRY, address, follow, notify, pause, setParams, whileVisible } from "./store.js";

/** The browser keeps a download in memory until it is complete. */
const DOWNLOAD_MAX_BYTES = 500e6;

/**
 * @typedef {{ screen: Screen, error?: ApiError, hasEnded?: boolean, isCut?: boolean }} Log
 */

/**
 * The job, or the chosen task of an array or of a job over several nodes.
 * @param {Job} job
 */
export function taskOf(job) {
  if (!job.array && !job.gang) return job.id;
  // The log that explains a failure comes first.
  const failed = job.details?.service ? undefined : job.array?.failures?.[0]?.indexes;
  const first = /^\d+/.exec(failed ?? job.array?.spec ?? "")?.[0] ?? job.gang?.failed ?? 0;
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
  let open = { task: "", log: newLog(), stop: new AbortController() };
  const found = labelled(new Screen(), "lines that were found");
  const search = follow(
    signal,
    ({ params }) => [open.task, params.get("find")],
    async ({ params }, signal) => {
      const text = params.get("find");
      if (!text || !open.task) return undefined;
      /** @type {{ lines: LogLine[], has_more: boolean }} */
      const answer = await api(jobPath(open.task, "search"), { query: { text }, signal });
      found.clear();
      found.add(answer.lines);
      const more = answer.has_more ? "the first " : "";
      return { text, summary: `${more}${count(answer.lines.length, "line")} with “${text}”` };
    },
  );
  /** @type {{ isBusy?: boolean, error?: ApiError }} */
  const saving = {};

  return (/** @type {Job} */ job) => {
    const task = taskOf(job);
    const mayHaveOutput =
      job.started !== null || job.state !== "waiting" || job.attempt > 1 || !!job.details?.service;
    if (!mayHaveOutput)
      return card("Log", false, h("p.empty", {}, "The log begins when the job starts."));
    if (task !== open.task) {
      open.stop.abort();
      open = { task, log: newLog(), stop: new AbortController() };
      void followLog(task, open.log, AbortSignal.any([signal, open.stop.signal]));
    }

    const { screen, error, hasEnded, isCut } = open.log;
    const text = address().params.get("find") ?? "";
    const onchange = (/** @type {{ target: HTMLInputElement }} */ { target }) =>
      setParams({ find: target.value });
    const onclick = () => download(task, saving);
    const tools = h(
      "div.toolbar.push",
      {},
      task !== job.id && taskField(job, task),
      h("input.find", {
        type: "search",
        placeholder: "Search",
        "aria-label": "Search the log",
        value: text,
        onchange,
        onsearch: onchange,
      }),
      h("button", { disabled: saving.isBusy, onclick }, saving.isBusy ? "Saving…" : "Download"),
    );
    const isLive = job.state === "running" && !hasEnded && !error;
    const result = text && search.value?.text === text ? search.value : undefined;
    const remark = text
      ? (result?.summary ?? "searching the whole log…")
      : (isCut || screen.isCut) && "earlier output is left out; search and download have it";
    const pane = h(
      "div.screens",
      {},
      remark && h("div.divider", {}, remark),
      (result ? found : screen).element,
    );
    const problems = [error, saving.error, text ? search.error : undefined].map(problem);
    return card("Log", [isLive && h("span.pill.good", {}, "live"), tools], problems, pane);
  };
}

/** @returns {Log} */
function newLog() {
  return { screen: labelled(new Screen(), "output") };
}

/**
 * @param {Screen} screen
 * @param {string} label
 */
function labelled(screen, label) {
  Object.assign(screen.element, { ariaLabel: label, role: "region" });
  return screen;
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
  const value = task.split(".").pop();
  // The key replaces a field in which the user has typed when the table chooses another element.
  const field = h("input", { key: value, type: "number", min: 0, max, value, onchange });
  const label = job.details?.service ? "Replica" : "Element";
  return h("label.toolbar.muted", {}, job.gang ? "Node rank" : label, field);
}

/**
 * Reads the log to its end. After a lost connection or a hidden tab, it reads the last lines again.
 * @param {string} task
 * @param {Log} log
 * @param {AbortSignal} signal
 */
async function followLog(task, log, signal) {
  while (!signal.aborted && !log.hasEnded) {
    const visible = await whileVisible(signal);
    try {
      const response = await request(jobPath(task, "lines"), { signal: visible, isStream: true });
      let isFirst = true;
      for await (const news of jsonLines(response)) {
        if (news.error) throw new ApiError(news.error);
        if (isFirst) log.screen.clear();
        isFirst = false;
        log.screen.add(news.lines);

        const isCut = news.is_cut || log.screen.isCut;
        const needsRedraw = log.error || log.isCut !== isCut;
        Object.assign(log, { error: undefined, isCut, hasEnded: news.ended });
        if (needsRedraw) notify();
      }
    } catch (error) {
      if (!visible.aborted) log.error = toApiError(error);
    }
    notify();
    await pause(RETRY);
  }
}

/**
 * Saves all that a task has written so far, unchanged.
 * @param {string} task
 * @param {{ isBusy?: boolean, error?: ApiError }} state
 */
async function download(task, state) {
  Object.assign(state, { isBusy: true, error: undefined });
  notify();
  const stop = new AbortController();
  try {
    const options = { query: { follow: "false" }, isStream: true, signal: stop.signal };
    /** @type {BlobPart[]} */
    const parts = [];
    let bytes = 0;
    let hasEnded = false;
    for await (const piece of jsonLines(await request(jobPath(task, "log"), options))) {
      if (piece.error) throw new ApiError(piece.error);
      if (piece.note) parts.push(`\n[${piece.note}]\n`);
      const data = Uint8Array.from(atob(piece.base64 ?? ""), (letter) => letter.charCodeAt(0));
      parts.push(data);
      bytes += data.length;
      hasEnded = piece.ended;
      if (bytes > DOWNLOAD_MAX_BYTES) break;
    }
    if (!hasEnded) {
      const why = bytes > DOWNLOAD_MAX_BYTES ? "is too large for a browser" : "has broken off";
      const hints = [`to save it: gpuvine logs ${task} > FILE`];
      throw new ApiError({ code: "failed", message: `the log ${why}`, hints });
    }
    save(`${task}.log`, new Blob(parts));
  } catch (error) {
    state.error = toApiError(error);
  }
  stop.abort();
  state.isBusy = false;
  notify();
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
