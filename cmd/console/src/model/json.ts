/** Serializes a request body. Refuses integers that parsing may have rounded, and numbers that would become null. */
export function toExactJson(body: unknown): string {
  return JSON.stringify(body, (key, value: unknown) => {
    if (typeof value !== "number" || Math.abs(value) <= Number.MAX_SAFE_INTEGER) return value;
    if (!Number.isFinite(value)) throw new Error(`Cannot save "${key}": ${value} is not a valid number.`);
    throw new Error(`Cannot save "${key}" (about ${value}): the console rounds integers beyond 2^53. Use kubectl.`);
  });
}
