// Polls the node that served the page, and redraws the page. It sends only GET requests.

import { HISTORY_MS, stages, throughput } from "./charts.js";
import { chord, legend } from "./chord.js";
import { request, show, time, widthOf } from "./dom.js";
import { lastHour } from "./history.js";
import { activityOf, sum, summaryOf } from "./model.js";
import * as panels from "./panels.js";

/** @import { History, Overview, Point, Sample } from "./types" */

const POLL_MS = 1000;
const TIMEOUT_MS = 5000;
/** Rates and histograms cover this time. */
const WINDOW_MS = 5000;
const HISTORY_POLL_MS = 10_000;

/** @type {{ at: number, overview: Overview }[]} */
let recent = [];
/** @type {Point[]} */
let points = [];
let isPaused = false;
/** @type {{ at: number, answer: History | null }} */
let hour = { at: 0, answer: null };

/** @type {(path: string) => Promise<any>} */
async function get(path) {
  const { status, text } = await request(path, { signal: AbortSignal.timeout(TIMEOUT_MS) });
  if (status !== 200) throw new Error(`${path} answered ${status}: ${text}`);
  return JSON.parse(text);
}

/** @returns {Promise<Sample>} */
async function poll() {
  const optional = (/** @type {string} */ path) => get(path).catch(() => null);
  // One after another, so that a tab needs only one of the endpoint's connections.
  if (Date.now() - hour.at > HISTORY_POLL_MS || !hour.answer?.nodes.length) hour = { at: Date.now(), answer: await optional("/history") };
  return {
    overview: await get("/overview"),
    detection: await optional("/suspects"),
    tolerance: await optional("/tolerance"),
    healing: await optional("/healing?local"),
    audit: await optional("/audit?local&limit=100"),
  };
}

/** @param {Sample} sample */
function update(sample) {
  const [{ overview }, at] = [sample, Date.now()];
  recent = recent.filter((earlier) => at - earlier.at <= WINDOW_MS + POLL_MS / 2);
  const activity = activityOf(recent.map((earlier) => earlier.overview), overview);
  recent.push({ at, overview });
  const rates = [...activity.nodes.values()];
  points = points.filter((point) => at - point.at <= HISTORY_MS);
  if (rates.length > 0) points.push({ at, writes: sum(rates.map((node) => node.writes)), reads: sum(rates.map((node) => node.reads)) });
  if (isPaused) return;

  const names = summaryOf(overview, overview.node)?.stages.map(({ name }) => name) ?? [];
  show("verdict", panels.verdict(overview.health));
  show("findings", ...panels.findings(overview.health));
  show("source", `cluster ${overview.cluster.slice(0, 8)}, seen from node ${overview.node} at ${time(at)}`);
  show("tiles", ...panels.tiles(sample, activity));
  show("partition", ...panels.partition(overview));
  show("operations", ...panels.operations(overview));
  show("quotas", panels.quotas(overview, activity));
  show("hosts", panels.hosts(overview));
  show("history", ...lastHour(hour.answer));
  show("chord", chord(sample, widthOf("chord")));
  show("legend", ...legend());
  show("nodes", panels.nodes(sample, activity));
  show("suspects", ...panels.suspects(sample));
  show("throughput", ...throughput(points, widthOf("throughput")));
  show("stages", stages(names, activity, overview.bounds, widthOf("stages")));
  show("classes", panels.classes(sample, activity));
  show("groups", ...panels.groups(overview));
  show("evidence", ...panels.evidence(overview));
  show("audit", panels.audit(sample));
}

async function tick() {
  const began = performance.now();
  try {
    // A hidden tab costs the cluster nothing.
    if (!document.hidden) {
      update(await poll());
      document.body.classList.remove("stale");
    }
  } catch (error) {
    show("verdict", panels.verdict({ state: "unknown", summary: `Health unknown, and this page is out of date. ${error instanceof Error ? error.message : error}`, findings: [] }));
    document.body.classList.add("stale");
  }
  setTimeout(tick, Math.max(100, POLL_MS - (performance.now() - began)));
}

const button = document.getElementById("pause");
button?.addEventListener("click", () => {
  isPaused = !isPaused;
  button.setAttribute("aria-pressed", String(isPaused));
  button.textContent = isPaused ? "Resume" : "Pause";
});
void tick();
