// Compiles only if the types that openapi-typescript generates are usable.

import type { components, paths } from "./api.mjs";

type Schemas = components["schemas"];
type Memory = paths["/v1/memory/{key}"];

declare const response: Memory["get"]["responses"][200]["content"]["application/octet-stream"];
export const read: string = response;
export const written: Memory["put"]["requestBody"]["content"]["application/octet-stream"] = "text";

export const lease: Schemas["NewLease"] = { resource: "a" };
export const leases: Schemas["NewLeases"] = { resources: ["a"] };
export const timed: Schemas["NewLease"] = { resource: "a", ttl_ms: 1000 };

export const codes: Schemas["Problem"]["code"][] = ["conflict", "contended", "fenced", "lost", "missing"];
// @ts-expect-error: a misspelt code is not in the union.
export const misspelt: Schemas["Problem"]["code"] = "contented";
