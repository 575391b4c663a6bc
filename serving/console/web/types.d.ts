// The JSON of the console's API. The Rust structs in ../src document the fields.

interface PlanNode {
  name: string;
  kind: string;
  details: string[];
  time: string | null;
  state: string | null;
  bound: string;
  inputs: { from: number; exchange: string }[];
}

interface Load {
  rate_in: number;
  rate_out: number;
  busy: number;
  blocked: number;
  waiting: number;
  state_bytes: number;
}

interface Point extends Load {
  time_ms: number;
  lag_ms: number | null;
}

interface LiveNode extends Load {
  cores: Load[];
  skew: number | null;
  rows_in: number;
  rows_out: number;
  late_rows: number;
  queued_bytes: number;
  backlog: number | null;
  waiting_for: string | null;
  ended: boolean;
  watermark_ms: number | null;
  lag_ms: number | null;
  held_by: { source: number; core: number; split: string | null } | null;
}

interface JobWorker {
  is_reporting: boolean;
  raft: { role: string; term: number; commit_index: number } | null;
  waiting_for: string | null;
}

interface Checkpoint {
  version: number;
  time_ms: number;
  bytes: number;
  pause_us: number;
  write_us: number;
  total_us: number;
}

interface Problem {
  code: string;
  message: string;
  hint?: string | null;
}

interface Status {
  name: string;
  planned_ms: number;
  total: Point;
  diagnosis: { health: "running" | "limited" | "waiting" | "finished"; node: number | null; text: string };
  job: {
    uptime_ms: number;
    workers: JobWorker[];
    cores: { worker: number; id: number; busy: number; state_bytes: number; budget_bytes: number }[];
    nodes: LiveNode[];
    warnings: string[];
  };
  checkpoints: Checkpoint[] | null;
  errors: (Problem & { node: string | null; count: number; first_ms: number; last_ms: number })[];
}

interface QueryResult {
  columns: { name: string; is_numeric: boolean }[];
  rows: (string | null)[][];
  is_truncated: boolean;
}

// What the pages are drawn from.

/** `title` names it by its table or view, and `targets` are the tables and views that get its rows. */
type NamedNode = PlanNode & { title: string; targets: string[] };
type JobNode = NamedNode & LiveNode & { id: number };
type Model = Status & { nodes: JobNode[] };
type Child = Element | string | null | false;
