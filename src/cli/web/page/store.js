// The state of the mesh, and the loops that keep it and the data of views up to date.

/** @import { Mesh, State } from "./types.js" */
/** @import { ApiError } from "./api.js" */
import { api, toApiError } from "./api.js";
import { userClass } from "./format.js";

/** Least milliseconds between two requests of one loop. A change may wait for two loops. */
const PACE = 250;

/** Milliseconds before a failed request is repeated. */
export const RETRY = 1000;

/** The daemon answers within 5 s, so a request that takes this many milliseconds is lost. */
const ANSWER_WITHIN = 15_000;

/** @type {Mesh | undefined} */
let mesh;

/** Counts the lost connections. The versions of a restarted daemon do not continue the old ones. */
let losses = 0;

const changes = new EventTarget();

/** The view and the parameters in the address: `#/ID/ARGUMENT?PARAMS`. */
export function address() {
  const [, id = "", argument = "", query] =
    /^#\/([^/?]*)\/?([^?]*)\??(.*)$/.exec(location.hash) ?? [];
  const params = new URLSearchParams(query);
  try {
    return { id, argument: decodeURIComponent(argument), params };
  } catch {
    return { id, argument, params };
  }
}

/** @param {Record<string, string>} values New parameters of the address; "" removes one. */
export function setParams(values) {
  const { params } = address();
  for (const [name, value] of Object.entries(values)) {
    if (value) params.set(name, value);
    else params.delete(name);
  }
  const path = location.hash.split("?")[0] || "#/";
  history.replaceState(null, "", params.size ? `${path}?${params}` : path);
  notify();
}

export function notify() {
  changes.dispatchEvent(new Event("change"));
}

/** @returns {State | undefined} Nothing before the first answer. */
function current() {
  const { params } = address();
  return mesh && { mesh, now: Date.parse(mesh.at), params, filter: params.get("q") ?? "" };
}

/**
 * Calls `show` now and after each change. Returns a function that calls it again.
 * @param {AbortSignal} signal
 * @param {(state: State) => void} show
 */
export function watch(signal, show) {
  const redraw = () => {
    const state = current();
    if (state && !signal.aborted) show(state);
  };
  changes.addEventListener("change", redraw, { signal });
  redraw();
  return redraw;
}

/** @param {number} millis */
export function pause(millis) {
  return new Promise((resolve) => setTimeout(resolve, millis));
}

/**
 * Waits until the tab is visible. Returns a signal that is aborted when it is hidden again, or when
 * one of `signals` is. Browsers open only six connections to a host, so hidden tabs keep none.
 * @param {AbortSignal[]} signals
 */
export async function whileVisible(...signals) {
  while (document.hidden) await once(document, "visibilitychange");
  return AbortSignal.any([...signals, visibility.signal]);
}

let visibility = new AbortController();
document.addEventListener("visibilitychange", () => {
  if (!document.hidden) return;
  visibility.abort();
  visibility = new AbortController();
});

/**
 * @param {EventTarget} target
 * @param {string} event
 */
function once(target, event) {
  return new Promise((resolve) => target.addEventListener(event, resolve, { once: true }));
}

/**
 * Follows the mesh for as long as the page is open.
 * @param {(error: ApiError | undefined, ageSeconds: number | undefined) => void} report
 */
export async function followMesh(report) {
  /** @type {number | undefined} */
  let after;
  let answered = 0;
  for (;;) {
    const visible = AbortSignal.any([await whileVisible(), AbortSignal.timeout(ANSWER_WITHIN)]);
    const paced = pause(PACE);
    try {
      /** @type {Mesh} */
      const answer = await api("/v1/mesh", { query: { after }, signal: visible });
      [mesh, after, answered] = [answer, answer.version, Date.now()];
    } catch (error) {
      after = undefined;
      if (visible.reason?.name === "AbortError") continue;
      losses += 1;
      report(toApiError(error), mesh && (Date.now() - answered) / 1000);
      await pause(RETRY);
      continue;
    }
    // Colours are given out in the order of the names, so a reload usually keeps them.
    const jobs = mesh.nodes.flatMap((node) => node.gpus.flatMap((gpu) => gpu.jobs));
    [...new Set(jobs.map((job) => job.owner))].sort().forEach(userClass);
    report(undefined, 0);
    notify();
    await paced;
  }
}

/**
 * Data of a view. After an error, `value` is the last one that was loaded.
 * @template T
 * @typedef {{ value?: T, error?: ApiError }} Loaded
 */

/**
 * Loads data, and again whenever `version` returns something else. Watchers are then called.
 * @template T
 * @param {AbortSignal} signal
 * @param {(state: State) => unknown[]} version
 * @param {(state: State, signal: AbortSignal) => Promise<T>} load
 * @returns {Loaded<T>}
 */
export function follow(signal, version, load) {
  /** @type {Loaded<T>} */
  const loaded = {};
  const loop = async () => {
    let known = "";
    while (!signal.aborted) {
      const state = current();
      const wanted = state ? JSON.stringify([losses, version(state)]) : known;
      if (!state || wanted === known) {
        await once(changes, "change");
        continue;
      }
      const visible = await whileVisible(signal);
      const paced = pause(PACE);
      try {
        Object.assign(loaded, { value: await load(state, visible), error: undefined });
        known = wanted;
      } catch (error) {
        if (visible.aborted) continue;
        loaded.error = toApiError(error);
        known = "";
      }
      notify();
      await (loaded.error ? pause(3 * RETRY) : paced);
    }
  };
  void loop();
  return loaded;
}
