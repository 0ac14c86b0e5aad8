// The JSON of the daemon's API (`src/api/`) as far as the page reads it, and what an extension gets.

export interface Mesh {
  version: number;
  jobs_version: number;
  at: string;
  mesh: string;
  nodes: MeshNode[];
  jobs_waiting: number;
  jobs_running: number;
}

export interface MeshNode {
  id: string;
  name: string;
  state: string;
  controller: boolean;
  me: boolean;
  is_silent: boolean;
  age_secs: number | null;
  note: string | null;
  not_enforced?: string[];
  cpus: number;
  memory_bytes: number;
  labels: Record<string, string>;
  version: string;
  always_on: boolean | null;
  gpus: Gpu[];
}

export interface Gpu {
  index: number;
  uuid: string;
  model: string;
  memory_bytes: number;
  state: string;
  why: string | null;
  reserved_for: string | null;
  utilization: number | null;
  memory_used_bytes: number | null;
  power_watts: number | null;
  temperature: number | null;
  jobs: {
    id: string;
    name: string;
    owner: string;
    elements?: string;
    since: string;
    ends_by: string | null;
    gives_way: boolean;
  }[];
}

export interface Job {
  id: string;
  name: string;
  owner: string;
  state: string;
  reason: string | null;
  gpus_needed: number;
  node_name: string | null;
  gpus: string[];
  gpu_uuids: string[];
  gpu_model?: string;
  attempt: number;
  command?: string;
  submitted: string | null;
  started: string | null;
  ends_by: string | null;
  ended: string | null;
  exit_code: number | null;
  home: string;
  files_removed: string | null;
  array?: {
    spec: string;
    waiting: number;
    running: number;
    succeeded: number;
    failed: number;
    cancelled: number;
    running_indexes?: string;
    failures?: { indexes: string }[];
  };
  cause?: { kind: string } | null;
  details?: {
    held?: boolean;
    running?: { nodes: string[]; gpus?: number };
    service?: { spec: { most: number } };
    shares_task?: boolean;
  };
  gang?: { nodes: number; failed: number | null; tasks: { node_name: string }[] };
  notify?: { host: string; deliveries: Delivery[] };
  may_access: boolean;
  position: number | null;
  expected_start: string | null;
  time_limit_secs: number | null;
}

export interface ArrayElement extends Job {
  index: number;
  last_line: string | null;
}

export interface LogLine {
  id: string;
  stream: "stdout" | "stderr";
  text: string | null;
}

export interface TaskProcess {
  job: string;
  owner: string;
  pid: number;
  program: string;
  cpu_percent: number;
  memory_bytes: number;
  gpu_memory_bytes: number | null;
}

export interface Delivery {
  event: string;
  state: "failed" | "pending" | "sent";
  tries: number;
  error?: string;
}

export interface Service {
  name: string;
  owner: string;
  job: string;
  state: string;
  reason: string;
  current: boolean;
  allowed: boolean;
  exposed: boolean;
  address: string | null;
  models: string[];
  models_address: string | null;
  nodes: string[];
  replicas_ready: number;
  replicas_wanted: number | null;
  replicas_max: number;
  connections: number;
  connections_waiting: number | null;
  wait_millis: number | null;
}

export interface SilentNode {
  id: string;
  name: string;
  why: string;
  age_secs: number | null;
}

export interface JobPage {
  jobs: Job[];
  total: number;
  next: string | null;
  silent: SilentNode[];
}

export interface Curves {
  uuid: string;
  index: number;
  memory_bytes: number;
  at: number[];
  utilization: (number | null)[];
  memory_used_bytes: (number | null)[];
  power_watts: (number | null)[];
  temperature: (number | null)[];
}

export interface Tenure {
  job: string;
  name: string;
  owner: string;
  gpus: number[];
  gpu_uuids: string[];
  since: string;
  until: string | null;
}

export interface History {
  nodes: {
    id: string;
    name: string;
    curves: Curves[];
    tenures: Tenure[];
    tenures_omitted: number;
    machine?: { at: number[]; cpu_percent: number[]; memory_bytes: number[] };
    processes?: TaskProcess[];
  }[];
  silent: SilentNode[];
}

export interface UsageRow {
  key: string;
  name: string | null;
  owner: string | null;
  gpu_secs: number;
  measured_secs: number;
  idle_secs: number;
  busy_secs: number;
  memory_peak_bytes: number | null;
  starts: number;
  interruptions: number;
  waits: number;
  wait_secs: number;
  wait_max_secs: number;
}

export interface Usage {
  since: string;
  until: string;
  rows: UsageRow[];
  silent: SilentNode[];
}

/** What the page knows. */
export interface State {
  mesh: Mesh;
  /** The time of `mesh`, in milliseconds since 1970. The browser's clock may differ. */
  now: number;
  /** The parameters in the address of the view. */
  params: URLSearchParams;
  /** The text in the filter field. */
  filter: string;
}

export interface RequestOptions {
  method?: string;
  /** Parameters that are `undefined` or empty are left out. */
  query?: Record<string, string | number | undefined>;
  /** Sent as JSON. */
  body?: unknown;
  /** The answer is read while it arrives. */
  isStream?: boolean;
  signal?: AbortSignal;
}

/** A tab of the page, at the address `#/ID` or `#/ID/ARGUMENT`. */
export interface View {
  id: string;
  title: string;
  /** Whether it is the first tab, which the link opens. */
  isDefault?: boolean;
  /** The placeholder of the filter field. Without one, the view has no such field. */
  filter?: string;
  /** Fills the empty element `root`. `signal` is aborted when the user leaves the view. */
  open(root: HTMLElement, signal: AbortSignal, argument: string): void;
}

/** What the default export of an extension is called with. */
export interface Page {
  /** Adds a tab. Call it before the default export returns. */
  addView(view: View): void;
  /** Calls `show` with the current state and after each change, until `signal` is aborted. */
  watch(signal: AbortSignal, show: (state: State) => void): void;
  /** Makes a request with the page's key and returns its JSON. Throws the message of an error. */
  api(path: string, options?: RequestOptions): Promise<any>;
  /** The CSS class that sets `--user` to the colour of this user. */
  userClass(user: string): string;
}

/** One metric of a job. A value is `null` if it is not finite. */
export interface Curve {
  name: string;
  source: string;
  axis: "step" | "epoch" | "order";
  points: [number, number | null][];
  last: number | null;
  beginnings: number;
}

export interface Metrics {
  curves: Curve[];
  missing: string | null;
}

export interface Run {
  id: string;
  run: string;
  state: string;
  arguments: Record<string, string>;
  position: number | null;
  axis: Curve["axis"] | null;
  values: Record<string, number | null>;
  curves: Record<string, Curve>;
}

/** What `gpuvine compare --json` prints. */
export interface Comparison {
  arguments: string[];
  metrics: string[];
  sorted_by: string | null;
  best: string | null;
  runs: Run[];
  missing: string[];
}
