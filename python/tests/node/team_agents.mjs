// The agents of test_large_team.py that use the TypeScript MCP SDK. team_agents.py describes the events.

import { randomUUID } from "node:crypto";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { Client } from "@modelcontextprotocol/sdk/client/index.js";
import { StdioClientTransport } from "@modelcontextprotocol/sdk/client/stdio.js";

const { mcp, model } = JSON.parse(process.argv[2]);
const report = (agent, event, fields) => console.log(JSON.stringify({ agent, event, ...fields }));
const timeout = 3_600_000;

async function work(agent) {
  const transport = new StdioClientTransport({ command: mcp[0], args: mcp.slice(1), env: process.env });
  const send = transport.send.bind(transport);
  transport.send = (message) => {
    if (message.method === "notifications/cancelled") report(agent, "cancelled");
    return send(message);
  };
  const client = new Client({ name: agent, version: "1" });
  await client.connect(transport, { timeout });
  report(agent, "ready", { pid: transport.pid });

  async function call(name, fields) {
    while (true) {
      const step = new AbortController();
      const request = { name, arguments: { agent, ...fields } };
      const { structuredContent: answer } = await client.callTool(request, undefined, { signal: step.signal, timeout });
      // As when a host's timeout fires later, the SDK now cancels the call that has been answered.
      step.abort();
      for (const loss of answer.claims_lost ?? []) report(agent, "lost", { why: loss.lost });
      if (answer.code === undefined || (answer.code === "stale" && fields.claim_id)) return answer;
      report(agent, "repeated", { why: { tool: name, ...answer } });
      await sleep(250);
    }
  }

  while (true) {
    report(agent, "asking");
    const { task, number, claim_id } = await call("task_claim", { queue: "jobs", wait_s: 30 });
    if (task === null) continue;
    report(agent, "claimed", { task, number });
    const response = await fetch(`${model}/${agent}/${task}/${number}`);
    const results = [{ key: `results/${task}/${number}`, value: await response.text(), json: true }];
    const claim = { claim_id, idempotency_key: randomUUID() };
    const ended = await (response.ok ? call("task_complete", { ...claim, results }) : call("task_give_back", claim));
    report(agent, ended.code ? "refused" : response.ok ? "completed" : "gave back", { task, number });
  }
}

for await (const agent of createInterface({ input: process.stdin })) {
  work(agent).catch((error) => report(agent, "crashed", { why: error.stack }));
}
process.exit();
