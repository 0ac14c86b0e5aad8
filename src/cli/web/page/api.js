// Requests to `gpuvine web`, with the key of its link.

/** @import { RequestOptions } from "./types.js" */

/** The storage belongs to one host and port, so programs on other ports cannot read it. */
const KEY = "gpuvine-key";

/** The key of the link, for a browser that forbids storage. */
let linkKey = "";

/** An error that the page shows. */
export class ApiError extends Error {
  /** @param {{ code: string, message: string, hints?: string[] }} error */
  constructor({ code, message, hints = [] }) {
    super(message);
    this.code = code;
    this.hints = hints;
  }
}

/**
 * Reads a stored value, after replacing it if `value` is given.
 * @param {string} name
 * @param {string} [value]
 */
export function stored(name, value) {
  try {
    // Below a path of a proxy, pages of other users may share `localStorage` with this one.
    const storage = name === KEY && location.pathname !== "/" ? sessionStorage : localStorage;
    if (value !== undefined) storage.setItem(name, value);
    return storage.getItem(name);
  } catch {
    return null;
  }
}

/** Moves the key from the address to the storage, so that a copied address does not contain it. */
export function takeKey() {
  const key = /^#key=(\w+)$/.exec(location.hash)?.[1];
  if (!key) return;
  linkKey = key;
  stored(KEY, key);
  history.replaceState(null, "", "#/");
}

/**
 * Makes a request, and throws an `ApiError` unless it succeeds.
 * @param {string} path
 * @param {RequestOptions} options
 */
export async function request(path, { method = "GET", query = {}, body, signal, isStream } = {}) {
  // The address is relative, because a proxy may show the page below a path.
  const url = new URL(`.${path}`, location.href);
  for (const [name, value] of Object.entries(query)) {
    if (value !== undefined && value !== "") url.searchParams.set(name, String(value));
  }
  const headers = new Headers({ "Gpuvine-Key": stored(KEY) ?? linkKey });
  if (body !== undefined) headers.set("Content-Type", "application/json");
  // jupyter-server-proxy holds back any other answer until its end.
  if (isStream) headers.set("Accept", "text/event-stream");
  const sent = fetch(url, { method, headers, body: JSON.stringify(body), signal });
  const response = await sent.catch((error) => Promise.reject(toApiError(error)));
  if (response.ok) return response;
  const answer = await response.json().catch(() => null);
  const message = `${url.pathname} is not available here (status ${response.status})`;
  throw new ApiError(answer?.error ?? { code: "failed", message });
}

/**
 * Makes a request and returns its JSON; `null` if the answer is empty.
 * @param {string} path
 * @param {RequestOptions} [options]
 * @returns {Promise<any>}
 */
export async function api(path, options) {
  const text = await (await request(path, options)).text();
  return text ? JSON.parse(text) : null;
}

/**
 * The path of a request about a job's log, files, ports or cancellation.
 * @param {string} job
 * @param {string} what
 */
export function jobPath(job, what) {
  return `/web/jobs/${encodeURIComponent(job)}/${what}`;
}

/** @param {unknown} error What a request has thrown. */
export function toApiError(error) {
  if (error instanceof ApiError) return error;
  const hints = ["if the command has ended, start it again and open its new link"];
  return new ApiError({ code: "no_server", message: "the page's server does not answer", hints });
}
