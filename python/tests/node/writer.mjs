// For each line of input, appends that line to a list under a lock, and prints the outcome.
// After the line "hold", it first works until the lease ends. After "sleep", the machine seems to sleep for a day.

import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { Redfence, UnknownOutcome } from "./redfence.mts";

const [url, options] = process.argv.slice(2);
const rf = new Redfence(url);

for await (const line of createInterface({ input: process.stdin })) {
  const work = async (lease) => {
    if (line === "hold") {
      console.log(lease.id);
      await sleep(3_600_000, null, { signal: lease.signal });
    }
    if (line === "sleep") {
      const now = Date.now;
      Date.now = () => now() + 86_400_000;
    }
    await rf.update(lease, "a/list", (lines = []) => [...lines, line]);
  };
  try {
    await rf.withLock("a/lock", work, JSON.parse(options));
    console.log("applied");
  } catch (error) {
    console.log(error instanceof UnknownOutcome ? "unknown" : `failed: ${(error.cause ?? error).message}`);
  }
}
