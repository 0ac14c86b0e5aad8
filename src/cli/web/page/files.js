// The files of a job: a list, a preview of text and pictures, and downloads.

/** @import { Job } from "./types.js" */
/** @import { Child } from "./dom.js" */
import { api, jobPath, request, toApiError } from "./api.js";
import { element, h, render, save } from "./dom.js";
import { quoted, size } from "./format.js";
import { taskOf } from "./log.js";
import { card, isActive, problem } from "./parts.js";
import { follow, setParams } from "./store.js";

/**
 * @typedef {{ name: string, kind: string, size: number, modified: string }} Entry
 * @typedef {{ entries: Entry[], is_cut: boolean, bytes_max: number }} Listing
 */

/** Larger files, in bytes, are not loaded before the user asks for the download. */
const PREVIEW_MAX = 8_000_000;

/** Most characters of a preview. */
const TEXT_MAX = 200_000;

/** Most entries that the list shows. */
const SHOWN_MAX = 500;

/** @type {Record<string, string>} SVG is missing on purpose: it can contain scripts. */
const PICTURES = { gif: "gif", jpeg: "jpeg", jpg: "jpeg", png: "png", webp: "webp" };

/**
 * Returns the function that draws the card, and one that says whether the user lacks the right.
 * @param {AbortSignal} signal
 */
export function filesCard(signal) {
  const dialog = /** @type {HTMLDialogElement} */ (element("dialog", "preview"));
  dialog.ariaLabel = "File";
  /** @type {Job | undefined} */
  let job;
  let wasRefused = false;
  const hasFiles = () => !wasRefused && job?.started && !job.files_removed && taskOf(job);
  const listing = follow(
    signal,
    ({ params, now }) => [
      hasFiles(),
      params.get("folder"),
      job && isActive(job) && Math.floor(now / 5000),
    ],
    /** @returns {Promise<Listing & { task: string, path: string } | undefined>} */
    async ({ params }, signal) => {
      const [task, path] = [hasFiles(), params.get("folder") ?? ""];
      if (!task) return undefined;
      return { ...(await api(jobPath(task, "files"), { query: { path }, signal })), task, path };
    },
  );
  /** @type {(latest: Job) => ReturnType<typeof card> | false} */
  const draw = (latest) => {
    job = latest;
    if (!job.started) return false;
    if (job.files_removed) return card("Files", false, h("p.empty", {}, job.files_removed));
    const { value, error } = listing;
    const { entries = [], task = "", path = "", bytes_max: most = 0 } = value ?? {};
    const shown = resultsFirst(entries, job.started).slice(0, SHOWN_MAX);
    const rows = shown.map((entry) => {
      const whole = path ? `${path}/${entry.name}` : entry.name;
      if (entry.kind === "folder")
        return row(`${entry.name}/`, "", () => setParams({ folder: whole }));
      if (entry.kind !== "file") return row(entry.name, entry.kind);
      return row(entry.name, size(entry.size), () =>
        preview(dialog, task, whole, entry.size, most),
      );
    });
    const up =
      path && row("../", "", () => setParams({ folder: path.split("/").slice(0, -1).join("/") }));
    const isCut = value?.is_cut || entries.length > SHOWN_MAX;
    const last = isCut
      ? "There are more: see gpuvine ls."
      : value && !entries.length && "No files.";
    const list = h("ul.files", {}, up, rows, last && h("li.muted", {}, last));
    return card("Files", h("code.muted.clip", {}, path), problem(error), list, dialog);
  };
  const isRefused = () => {
    wasRefused ||= listing.error?.code === "not_yours";
    return wasRefused;
  };
  return { draw, isRefused };
}

/**
 * What has changed since the job's start comes first, and hidden entries such as `.git` come last.
 * @param {Entry[]} entries
 * @param {string} started
 */
function resultsFirst(entries, started) {
  const rank = (/** @type {Entry} */ { name, modified }) => {
    if (name.startsWith(".")) return 2;
    return modified >= started ? 0 : 1;
  };
  return [...entries].sort((one, other) => rank(one) - rank(other));
}

/**
 * @param {string} name
 * @param {string} aside
 * @param {() => void} [onclick]
 */
function row(name, aside, onclick) {
  const label = h(onclick ? "button.plain.clip" : "span.clip", { onclick, title: name }, name);
  return h("li", { key: name }, label, h("span.muted.small", {}, aside));
}

/**
 * @param {HTMLDialogElement} dialog
 * @param {string} task
 * @param {string} path
 * @param {number} bytes
 * @param {number} most The largest file that the server sends.
 */
function preview(dialog, task, path, bytes, most) {
  const closed = new AbortController();
  const { signal } = closed;
  dialog.addEventListener("close", () => closed.abort(), { once: true });
  const show = (/** @type {Child} */ content) => {
    const button = bytes <= most && h("button", { key: "save", onclick: download }, "Download");
    const close = h("button", { autofocus: true, onclick: () => dialog.close() }, "Close");
    const title = h("h2", {}, path, " ", h("span.muted.small", {}, size(bytes)));
    if (!signal.aborted) render(dialog, title, content, h("div.actions", {}, button, close));
  };
  /** @type {Blob | undefined} */
  let file;
  const load = async () => {
    show(h("p.empty", {}, "Loading…"));
    try {
      file = await (await request(jobPath(task, "file"), { query: { path }, signal })).blob();
      show(await contentOf(path, file, signal));
    } catch (error) {
      show(problem(toApiError(error)));
    }
  };
  const download = async () => {
    if (!file) await load();
    if (file) save(path.split("/").pop() ?? path, file);
  };
  // Under a name of its own, the copy replaces no file of the user.
  const places = [`${task}:${path}`, `job-${task}-${path.split("/").pop()}`].map(quoted).join(" ");
  const command = h("code", {}, `gpuvine cp ${places}`);
  if (bytes <= PREVIEW_MAX) void load();
  else show(h("p.empty", {}, "This file is too large to show. In a terminal: ", command));
  dialog.showModal();
}

/**
 * @param {string} path
 * @param {Blob} file
 * @param {AbortSignal} signal
 */
async function contentOf(path, file, signal) {
  const ending = path.split(".").pop()?.toLowerCase() ?? "";
  if (Object.hasOwn(PICTURES, ending)) {
    const src = URL.createObjectURL(new Blob([file], { type: `image/${PICTURES[ending]}` }));
    signal.addEventListener("abort", () => URL.revokeObjectURL(src));
    return h("img", { src, alt: path });
  }
  const text = await file.slice(0, TEXT_MAX).text();
  if (text.includes("\0")) return h("p.empty", {}, "This file is not text.");
  const rest =
    file.size > TEXT_MAX && h("p.muted.small", {}, `These are its first ${size(TEXT_MAX)}.`);
  return [h("pre", { tabindex: 0 }, text), rest];
}
