// A real Prometheus scrapes the cluster, and evaluates the alert rules and the dashboard's queries.

import assert from "node:assert/strict";
import { execFile, spawnSync } from "node:child_process";
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { after, before, test } from "node:test";
import { promisify } from "node:util";

import { FIRST_PORT, PASSWORD, REPOSITORY, WORK_FOLDER, start, startCluster, until } from "./cluster.js";

const RULES = join(REPOSITORY, "packaging/monitoring/alerts.yml");
const DASHBOARD = join(REPOSITORY, "packaging/monitoring/grafana-dashboard.json");
const ADDRESS = `127.0.0.1:${FIRST_PORT + 12}`;
/** Metrics that exist only with TLS, in a region, or while something is wrong. */
const OCCASIONAL = ["redis_tls_cert_expires_in_seconds", "redis_region_link_down", "redis_region_lag_seconds", "redis_cluster_findings"];
/** These break promtool's rules of style, but dashboards for redis_exporter need their names and labels. */
const AS_IN_REDIS_EXPORTER = ["redis_arch_bits", "redis_latency_percentiles_usec", "redis_uptime_in_days"];
/** promtool's exit status for valid metrics that break such rules. */
const ONLY_STYLE = 3;

let cluster, stopPrometheus;

async function ask(path, parameters = {}) {
  const reply = await (await fetch(`http://${ADDRESS}/api/v1/${path}?${new URLSearchParams(parameters)}`)).json();
  assert.equal(reply.status, "success", reply.error);
  return reply.data;
}

const query = async (query) => (await ask("query", { query })).result;

before(async () => {
  cluster = await startCluster("hot");
  await assert.rejects(cluster.client.lpush("hot", "x"), /WRONGTYPE/);
  const job = {
    job_name: "larder",
    basic_auth: { username: "default", password: PASSWORD },
    static_configs: [{ targets: cluster.nodes.map((node) => `127.0.0.1:${node.httpPort}`) }],
  };
  const global = { scrape_interval: "3s", evaluation_interval: "3s" };
  const file = join(WORK_FOLDER, "prometheus.yml");
  writeFileSync(file, JSON.stringify({ global, rule_files: [RULES], scrape_configs: [job] }));
  const storage = `--storage.tsdb.path=${join(WORK_FOLDER, "prometheus")}`;
  stopPrometheus = start("prometheus", [`--config.file=${file}`, `--web.listen-address=${ADDRESS}`, storage]);
  await until("all nodes are scraped", async () => (await query("redis_up")).length === 6);
});

after(() => Promise.all([cluster?.stop(), stopPrometheus?.()]));

test("promtool accepts the metrics of a primary and of a replica, and the rules", async () => {
  for (const node of [cluster.nodes[0], cluster.nodes[3]]) {
    const input = await (await node.get("/metrics")).text();
    const { status, stderr } = spawnSync("promtool", ["check", "metrics"], { input, encoding: "utf8" });
    const isExpected = (line) => line === "" || AS_IN_REDIS_EXPORTER.includes(line.split(" ")[0]);
    assert.deepEqual(stderr.split("\n").filter((line) => !isExpected(line)), []);
    assert.ok([0, ONLY_STYLE].includes(status), `promtool ended with ${status}`);
  }
  await promisify(execFile)("promtool", ["check", "rules", RULES]);
  await promisify(execFile)("promtool", ["test", "rules", join(REPOSITORY, "tests/monitoring/alerts.test.yml")]);
});

test("every metric that the rules use exists", async () => {
  const known = [...(await ask("label/__name__/values")), ...OCCASIONAL];
  const used = readFileSync(RULES, "utf8").match(/redis_\w+/g);
  assert.deepEqual(used.filter((name) => !known.includes(name)), []);
});

test("every query of the dashboard has data", async () => {
  const queries = JSON.parse(readFileSync(DASHBOARD, "utf8")).panels.flatMap((panel) => panel.targets.map((target) => target.expr));
  for (const text of queries) {
    const expression = text.replaceAll("$job", "larder").replaceAll("$instance", ".*").replaceAll("$__rate_interval", "1m");
    const mayBeEmpty = OCCASIONAL.some((name) => text.includes(name));
    await until(expression, async () => (await query(expression)).length > 0 || mayBeEmpty);
  }
});

test("the loss of a replica raises the expected alerts", async () => {
  const alerts = async () => [...new Set((await ask("alerts")).alerts.map((alert) => alert.labels.alertname))].sort().join();
  await until("no alert is pending", async () => (await alerts()) === "");
  await cluster.nodes[5].kill();
  await until("two alerts are pending", async () => (await alerts()) === "LarderClusterAtRisk,LarderNodeDown");
});
