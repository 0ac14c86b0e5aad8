// Who has used how many GPU hours, how well, and how long their jobs waited.

/** @import { State, Usage, UsageRow, View } from "./types.js" */
/** @import { Column } from "./parts.js" */
import { api } from "./api.js";
import { h, render, save } from "./dom.js";
import { UNKNOWN, duration, matches, measure, number, userClass } from "./format.js";
import { choice, chosen, jobAddress, missing, problem, table, user } from "./parts.js";
import { follow, watch } from "./store.js";
import { PERIODS } from "./node.js";

/** Most rows in the table. The CSV file has all. */
const SHOWN_MAX = 200;

/** @type {Record<string, { title: string }>} */
const GROUPS = {
  user: { title: "User" },
  job: { title: "Job" },
  node: { title: "Node" },
  model: { title: "Model" },
  day: { title: "Day" },
};

const SUMS = /** @type {const} */ ([
  "gpu_secs",
  "measured_secs",
  "idle_secs",
  "busy_secs",
  "starts",
  "interruptions",
  "waits",
  "wait_secs",
]);

/** @param {State} state */
function choices({ params }) {
  return { by: chosen(params, "by", GROUPS), period: chosen(params, "period", PERIODS, "30d") };
}

/** @type {View} */
export const usage = {
  id: "usage",
  title: "Usage",
  filter: "Filter the rows",
  open(root, signal) {
    const report = follow(
      signal,
      (state) => [choices(state), Math.floor(state.now / 60_000)],
      /** @returns {Promise<Usage & { by: string }>} */
      async (state, signal) => {
        const { by, period } = choices(state);
        const since = new Date(state.now - PERIODS[period].hours * 3_600_000).toISOString();
        const query = { by, since, utc_offset_secs: -60 * new Date().getTimezoneOffset() };
        return { ...(await api("/v1/mesh/usage", { query, signal })), by };
      },
    );
    watch(signal, (state) => {
      const { value, error } = report;
      const { by, period } = choices(state);
      const rows =
        value?.rows.filter((row) =>
          matches(state.filter, [row.key, row.name ?? "", row.owner ?? ""]),
        ) ?? [];
      const onclick = () => value && save(`gpuvine-usage-by-${value.by}.csv`, csv(value.by, rows));
      const download = h("button.push", { onclick, disabled: rows.length === 0 }, "Download CSV");
      const toolbar = h(
        "div.toolbar",
        {},
        choice("by", GROUPS, by),
        choice("period", PERIODS, period),
        download,
      );
      const none = value ? "No GPUs were used in this period." : !error && "Loading…";
      const content =
        value && rows.length ? results(value.by, rows) : none && h("p.card.empty", {}, none);
      render(root, toolbar, problem(error), missing(value?.silent), content);
    });
  },
};

/**
 * @param {number} part
 * @param {number} whole
 */
const ratio = (part, whole) => (whole > 0 ? part / whole : null);

/** @param {number} seconds */
const hours = (seconds) =>
  seconds < 36_000 ? (seconds / 3600).toFixed(2) : number(Math.round(seconds / 3600));

/**
 * @param {string} by
 * @param {UsageRow[]} rows
 */
function results(by, rows) {
  const total = { ...rows[0], key: "Total", wait_max_secs: 0 };
  for (const name of SUMS) total[name] = rows.reduce((sum, row) => sum + row[name], 0);
  total.wait_max_secs = rows.reduce((most, row) => Math.max(most, row.wait_max_secs), 0);
  const most = rows.reduce((most, row) => Math.max(most, row.gpu_secs), 0) || 1;
  const name = (/** @type {UsageRow} */ row) => {
    if (row === total || !["user", "job"].includes(by)) return row.key;
    if (by === "user") return user(row.key);
    return [
      h("a", { href: jobAddress(row.key), "data-item": true }, row.name ?? row.key),
      " ",
      user(row.owner ?? ""),
    ];
  };
  const bar = (/** @type {UsageRow} */ row) => {
    const owner = by === "user" ? row.key : row.owner;
    const vars = { share: row.gpu_secs / most, idle: ratio(row.idle_secs, row.gpu_secs) ?? 0 };
    return row !== total && h("span.hours", { class: owner ? userClass(owner) : "anybody", vars });
  };
  /** @type {Column<UsageRow>[]} */
  const columns = [
    [GROUPS[by].title, "", name],
    ["GPU hours", "number", (row) => hours(row.gpu_secs)],
    ["", "wide", bar],
    ["Idle", "number", (row) => measure(ratio(100 * row.idle_secs, row.measured_secs), "%")],
    [
      "Utilization",
      "optional number",
      (row) => measure(ratio(100 * row.busy_secs, row.measured_secs), "%"),
    ],
    ["Tasks", "optional number", (row) => number(row.starts)],
    ["Preempted", "optional number", (row) => number(row.interruptions)],
    [
      "Mean wait",
      "optional number",
      (row) => (row.waits ? duration(Math.floor(row.wait_secs / row.waits)) : UNKNOWN),
    ],
    [
      "Longest wait",
      "optional number",
      (row) => (row.waits ? duration(Math.floor(row.wait_max_secs)) : UNKNOWN),
    ],
  ];
  const rest =
    rows.length > SHOWN_MAX &&
    ` The table has the first ${SHOWN_MAX} of ${number(rows.length)} rows; the total and the CSV file have all.`;
  return [
    h(
      "div.card",
      { key: "rows" },
      table(columns, rows.slice(0, SHOWN_MAX), (row) => row.key, total),
    ),
    h(
      "p.muted.small",
      {},
      "The pale part of a bar is idle time: a job had the GPU and did not use it.",
      rest,
    ),
  ];
}

/**
 * A name in a CSV file. A spreadsheet would run one that looks like a formula, also after `;`, so
 * such a part gets an apostrophe.
 * @param {string | null} name
 */
function field(name) {
  const text = (name ?? "").replace(/\p{Cc}/gu, "\ufffd").replace(/(^|;)(?=[ "]*[=+\-@])/g, "$1'");
  return /[",]/.test(text) ? `"${text.replaceAll('"', '""')}"` : text;
}

/**
 * The same columns and formats as `gpuvine usage --csv`.
 * @param {string} by
 * @param {UsageRow[]} rows
 */
function csv(by, rows) {
  const records = rows.map((row) => ({
    [by]: field(row.key),
    ...(by === "job" ? { name: field(row.name), user: field(row.owner) } : {}),
    gpu_hours: (row.gpu_secs / 3600).toFixed(6),
    idle_share: ratio(row.idle_secs, row.measured_secs)?.toFixed(3),
    utilization: ratio(row.busy_secs, row.measured_secs)?.toFixed(3),
    memory_peak_bytes: row.memory_peak_bytes,
    starts: row.starts,
    mean_wait_secs: ratio(row.wait_secs, row.waits)?.toFixed(3),
    max_wait_secs: row.waits ? row.wait_max_secs.toFixed(3) : null,
  }));
  const lines = [Object.keys(records[0]), ...records.map((record) => Object.values(record))];
  return lines.map((line) => `${line.join(",")}\n`).join("");
}
