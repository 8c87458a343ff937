// A renewed lock and a fenced update for Node.js 26 or later. Copy this file; docs/serve.md shows its use.

import { randomUUID } from "node:crypto";
import { setTimeout as sleep } from "node:timers/promises";

const TIMEOUT_MS = 15_000;
// Must stay below half of the 10 minutes for which the server remembers an idempotency key.
const RETRY_MS = 60_000;
const DRIFT_ALLOWANCE = 0.16;

/** An error response of the server. */
export class Problem extends Error {
  readonly body: { code: string; status: number; detail: string; version?: number };

  constructor(body: Problem["body"]) {
    super(`${body.code}: ${body.detail}`);
    this.body = body;
  }
}

/** A write may or may not have been applied. Repeating its update could apply the change twice. */
export class UnknownOutcome extends Error {}

export interface Lease {
  id: string;
  /** The fencing token, for other stores that the work uses. */
  token: number;
  /** Aborted when the lease ends. */
  signal: AbortSignal;
  /** Throws if the lease has ended. Unlike `signal`, it does not depend on a timer, which is late after a pause. */
  check(): void;
}

type Call = { body?: object; headers?: Record<string, string>; timeoutMs?: number };
type Validity = { age: () => number; elapsed_ms: number; validity_ms: number };
type Grant = Validity & { lease_id: string; token: number; ttl_ms: number };
type Entry = { value?: string; version?: number };

export class Redfence {
  private readonly url: string;
  private readonly headers: Record<string, string>;

  constructor(url: string, headers: Record<string, string> = {}) {
    this.url = url;
    this.headers = headers;
  }

  /**
   * Runs `work` under a lock that is renewed until the work ends. If it returns a new `Response` or a `ReadableStream`,
   * that is returned at once, and the lock lasts until the stream has ended.
   */
  withLock<T>(resource: string, work: (lease: Lease) => Promise<T>, { ttlMs = 10_000, waitMs = 60_000 } = {}) {
    return new Promise<T>((resolve, reject) => {
      const untilStreamEnds = async (lease: Lease) => {
        const [result, copy] = copyStream(await work(lease));
        if (copy) {
          resolve(result);
          // Reading the copy lets the work finish even if the caller's reader has gone.
          await copy.pipeTo(new WritableStream(), { signal: lease.signal });
        }
        return result;
      };
      this.hold(resource, untilStreamEnds, ttlMs, waitMs).then(resolve, reject);
    });
  }

  /** Replaces a JSON value with `change(value)`. After any error except `UnknownOutcome`, nothing was written. */
  async update<T>(lease: Lease, key: string, change: (value: T | undefined) => T | Promise<T>): Promise<T> {
    const path = `entries/${encodeURIComponent(key)}`;
    const headers = { "redfence-lease": lease.id };
    for (let attempt = 1; ; attempt++) {
      const old: Entry = await retry(() => this.send<Entry>("GET", path, { headers })).catch((error) => {
        if (hasCode(error, "missing")) return { version: error.body.version };
        throw error;
      });
      const value = await change(old.value === undefined ? undefined : JSON.parse(old.value));
      lease.check();
      try {
        await this.writeOnce(path, { value: JSON.stringify(value) }, { ...headers, "if-match": `"${old.version}"` });
        return value;
      } catch (error) {
        // A conflict comes from a writer that does not use this lock.
        if (!hasCode(error, "conflict") || attempt === 100) throw error;
      }
    }
  }

  private async hold<T>(resource: string, work: (lease: Lease) => Promise<T>, ttlMs: number, waitMs: number) {
    const grant = await this.acquire(resource, ttlMs, waitMs);
    const end = new AbortController();
    try {
      const lease = this.keepAlive(await this.refreshed(grant), end);
      lease.check();
      return await work(lease);
    } finally {
      end.abort(new Error("the lease was released"));
      // If the release fails, the lock expires. That must not hide the outcome of the work.
      await this.send("DELETE", `leases/${grant.lease_id}`).catch(() => {});
    }
  }

  private acquire(resource: string, ttlMs: number, waitMs: number): Promise<Grant> {
    const waited = stopwatch();
    const headers = { "redfence-waiter": randomUUID() }; // keeps the place in the queue between requests
    const request = () => {
      const wait_ms = Math.ceil(Math.max(0, Math.min(waitMs - waited(), TIMEOUT_MS / 3)));
      return this.send<Grant>("POST", "leases", { body: { resource, ttl_ms: ttlMs, wait_ms }, headers });
    };
    return retry(request, waitMs, (error) => isTransient(error) || hasCode(error, "contended"));
  }

  /** The drift allowance of a long wait would use up the lease, so a heartbeat then gives a new deadline. */
  private async refreshed(grant: Grant): Promise<Grant> {
    if (DRIFT_ALLOWANCE * grant.elapsed_ms <= grant.validity_ms / 10) return grant;
    const validity = await this.send<Validity>("POST", `leases/${grant.lease_id}/heartbeat`).catch(() => grant);
    return { ...grant, ...validity };
  }

  /** Sends heartbeats until `end` is aborted, and aborts it when the lease is lost. */
  private keepAlive(grant: Grant, end: AbortController): Lease {
    const { signal } = end;
    let validity: Validity = grant;
    const check = () => {
      if (remaining(validity) <= 0) end.abort(new Error("the lease has expired"));
      signal.throwIfAborted();
    };
    const watch = async () => {
      while (true) {
        check();
        // Timers stop while the machine sleeps.
        await sleep(Math.min(remaining(validity), 1000), null, { signal });
      }
    };
    const renew = async () => {
      const third = Math.ceil((grant.ttl_ms * (1 - DRIFT_ALLOWANCE)) / 3);
      const heartbeat = () => this.send<Validity>("POST", `leases/${grant.lease_id}/heartbeat`, { timeoutMs: third });
      while (true) {
        await sleep(Math.min(third, remaining(validity) / 2), null, { signal });
        validity = await retry(heartbeat, Infinity, (error) => isTransient(error) && !signal.aborted);
      }
    };
    Promise.race([watch(), renew()]).catch((error) => end.abort(error));
    return { id: grant.lease_id, token: grant.token, signal, check };
  }

  /** Resends even after the lease has ended, because only the server knows whether an earlier copy was applied. */
  private async writeOnce(path: string, body: object, headers: Record<string, string>): Promise<void> {
    const call = { body, headers: { ...headers, "idempotency-key": randomUUID() } };
    const elapsed = stopwatch();
    let copies = 0;
    try {
      await retry(() => {
        copies++;
        return this.send("PUT", path, call);
      });
    } catch (error) {
      const isRemembered = elapsed() < 2 * RETRY_MS;
      if (isRemembered && hasCode(error, "conflict", "fenced", "lost")) throw error;
      if (copies === 1 && !isTransient(error)) throw error;
      throw new UnknownOutcome(`the write to ${path} may have been applied`, { cause: error });
    }
  }

  /** Returns the response's fields, and the `age` of the request. */
  private async send<T>(method: string, path: string, { body, headers, timeoutMs = TIMEOUT_MS }: Call = {}): Promise<T> {
    const age = stopwatch();
    const response = await fetch(`${this.url}/v1/${path}`, {
      method,
      headers: { ...(body && { "content-type": "application/json" }), ...this.headers, ...headers },
      body: body && JSON.stringify(body),
      signal: AbortSignal.timeout(timeoutMs),
    });
    const fields = JSON.parse(await response.text());
    if (!response.ok) throw new Problem({ ...fields, status: response.status });
    return { ...fields, age };
  }
}

/** An equivalent result, and a copy of its stream if the work is still producing one. A fetched response is not. */
function copyStream<T>(result: T): [T, ReadableStream?] {
  if (result instanceof ReadableStream) return result.tee() as [T, ReadableStream];
  if (!(result instanceof Response && result.type === "default" && result.body)) return [result];
  const [body, copy] = result.body.tee();
  return [new Response(body, result) as T, copy];
}

/** Counts from the request, because the response may have been delayed, and allows for clock drift during a wait. */
function remaining({ age, elapsed_ms, validity_ms }: Validity): number {
  return (1 - DRIFT_ALLOWANCE) * elapsed_ms + validity_ms - age();
}

/** Uses both clocks: on Linux the monotonic one stops while the machine sleeps, and the other can be set back. */
function stopwatch(): () => number {
  const monotonic = performance.now();
  const wall = Date.now();
  return () => Math.max(performance.now() - monotonic, Date.now() - wall);
}

async function retry<T>(call: () => Promise<T>, limitMs = RETRY_MS, mayRetry = isTransient) {
  const elapsed = stopwatch();
  while (true) {
    try {
      return await call();
    } catch (error) {
      if (!mayRetry(error) || elapsed() >= limitMs) throw error;
      await sleep(50 + 200 * Math.random());
    }
  }
}

function isTransient(error: unknown): boolean {
  return !(error instanceof Problem) || error.body.status >= 500 || [408, 429].includes(error.body.status);
}

function hasCode(error: unknown, ...codes: string[]): boolean {
  return error instanceof Problem && codes.includes(error.body.code);
}
