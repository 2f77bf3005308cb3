import type { Labels, LabelSelector } from "./objects";

/** Formats a selector for the `labelSelector` query parameter. */
export function formatSelector({ matchLabels = {}, matchExpressions = [] }: LabelSelector): string {
  const expressions = matchExpressions.map(({ key, operator, values = [] }) => {
    if (operator === "Exists") return key;
    if (operator === "DoesNotExist") return `!${key}`;
    return `${key} ${operator.toLowerCase()} (${values.join(",")})`;
  });
  return [...formatLabels(matchLabels), ...expressions].join(",");
}

export function formatLabels(labels: Labels = {}): string[] {
  return Object.entries(labels).map(([key, value]) => `${key}=${value}`);
}

/** Evaluates a Service's selector. An empty one selects nothing. */
export function selects(selector: Labels = {}, labels: Labels = {}): boolean {
  const keys = Object.keys(selector);
  return keys.length > 0 && keys.every((key) => labels[key] === selector[key]);
}

export function fieldEquals(field: string, value: string): string {
  return `${field}=${value.replace(/[\\,=]/g, "\\$&")}`;
}

/** Returns a predicate on lower-case text: it must have every word of the query, and none that starts with `!`. */
export function textFilter(query: string): (text: string) => boolean {
  const words = query
    .toLowerCase()
    .split(/\s+/)
    .filter((word) => word && word !== "!");
  return (text) => words.every((word) => (word.startsWith("!") ? !text.includes(word.slice(1)) : text.includes(word)));
}
