// A three-way merge of JSON values.
import { isRecord } from "../model/objects";

/** A field that both sides changed, to different values. */
export interface Conflict {
  path: string;
  theirs: unknown;
}

type Fields = Record<string, unknown>;

/** Applies the changes from `base` to `ours` on `theirs`. In a conflict, the result has our value. */
export function merge(base: unknown, ours: unknown, theirs: unknown): { merged: unknown; conflicts: Conflict[] } {
  const conflicts: Conflict[] = [];

  function mergeValue(base: unknown, ours: unknown, theirs: unknown, path: string[]): unknown {
    if (equal(base, ours)) return theirs;
    if (equal(base, theirs) || equal(ours, theirs)) return ours;
    if (isRecord(ours) && isRecord(theirs)) {
      return Object.fromEntries(
        mergeEntries(entries(isRecord(base) ? base : {}), entries(ours), entries(theirs), path),
      );
    }
    const [baseItems, ourItems, theirItems] = [base ?? [], ours, theirs].map(byName);
    if (baseItems && ourItems && theirItems && keepsOrder(baseItems, theirItems)) {
      return mergeEntries(baseItems, ourItems, theirItems, path).map(([, item]) => item);
    }
    conflicts.push({ path: path.join("."), theirs });
    return ours;
  }

  function mergeEntries(base: Entries, ours: Entries, theirs: Entries, path: string[]) {
    return [...new Set([...ours.keys(), ...theirs.keys()])]
      .map((key) => [key, mergeValue(base.get(key), ours.get(key), theirs.get(key), [...path, key])] as const)
      .filter(([, value]) => value !== undefined);
  }

  return { merged: mergeValue(base, ours, theirs, []), conflicts };
}

/** Returns the JSON merge patch (RFC 7386) that turns `from` into `to`. */
export function mergePatch(from: unknown, to: unknown): unknown {
  if (!isRecord(from) || !isRecord(to)) return to ?? null;
  const changed = Object.keys({ ...from, ...to }).filter((key) => !equal(from[key], to[key]));
  return Object.fromEntries(changed.map((key) => [key, mergePatch(from[key], to[key])]));
}

export function equal(a: unknown, b: unknown): boolean {
  if (Array.isArray(a) && Array.isArray(b)) return a.length === b.length && a.every((item, i) => equal(item, b[i]));
  if (isRecord(a) && isRecord(b)) return Object.keys({ ...a, ...b }).every((key) => equal(a[key], b[key]));
  return a === b;
}

type Entries = Map<string, unknown>;

function entries(fields: Fields): Entries {
  return new Map(Object.entries(fields));
}

/** Indexes a list whose items have unique names, such as containers or environment variables. */
function byName(list: unknown): Entries | undefined {
  if (!Array.isArray(list)) return undefined;
  const items: Entries = new Map();
  for (const item of list) if (isRecord(item) && typeof item.name === "string") items.set(item.name, item);
  return items.size === list.length ? items : undefined;
}

/** A merged list has our order, followed by their new items. That must not undo an order that they chose. */
function keepsOrder(base: Entries, theirs: Entries): boolean {
  const kept = [...base.keys()].filter((name) => theirs.has(name));
  return equal(kept, [...theirs.keys()].slice(0, kept.length));
}
